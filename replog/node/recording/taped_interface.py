"""Derives the recording and the replay of an interface from its declaration, a ``Protocol``.

A method becomes a call on the ``Tape``, and an attribute a value that the tape stores when it has changed. The
annotations give the types to decode in a replay. An attribute that is itself a ``Protocol`` is taped in the same way.
"""

import functools
import inspect
import types
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple, Protocol, get_type_hints

from .tape import Tape, WatchedValue, unchanged


class Redaction(NamedTuple):
    """Removes the application data from the results of one member of an interface."""

    member: object
    hide: Callable[[Any], Any]


def redaction[T](member: Callable[..., T], hide: Callable[[T], T]) -> Redaction:
    """Pair a method or property of an interface with a function that fits its result."""
    return Redaction(member, hide)


def taped[T](tape: Tape, name: str, interface: Callable[..., T], inner: T | None, rules: Iterable[Redaction] = ()) -> T:
    """Return an implementation of ``interface`` that routes every member through ``tape``.

    A redacted method returns its real result. A redacted attribute gives the driver the redacted value, because the
    driver may log it, and a replay compares log events.

    Args:
        name: What the recording calls the object.
        inner: The real object, or None in a replay.
    """
    rules = tuple(rules)
    hiders = dict(rules)
    members: dict[str, object] = {}
    for member, kind in member_types(interface).items():
        declared = vars(interface).get(member)
        label = f"{name}.{member}"
        hide = hiders.get(declared, unchanged)
        if inspect.isfunction(declared):
            members[member] = _method(tape, label, kind, functools.partial(getattr, inner, member), hide)
        elif Protocol in getattr(kind, "__bases__", ()):
            part = None if inner is None else getattr(inner, member)
            members[member] = taped(tape, label, kind, part, rules)
        else:
            members[member] = _attribute(tape, label, kind, functools.partial(getattr, inner, member), hide)
    implementation: Callable[[], T] = types.new_class(name, (interface,), None, lambda body: body.update(members))
    return implementation()


@functools.cache
def member_types(interface: Any) -> dict[str, Any]:
    """Return the type of each attribute of a ``Protocol``, and the result type of each method."""
    public = {name: member for name, member in vars(interface).items() if not name.startswith("_")}
    results = {name: get_type_hints(getattr(member, "fget", member))["return"] for name, member in public.items()}
    return get_type_hints(interface) | results


def _method(tape: Tape, label: str, kind: Any, find: Callable[[], Any], hide: Callable[[Any], Any]) -> object:
    def call(_self: object, *arguments: Any, **named: Any) -> Any:
        # Only numbers are shown and compared. Other arguments can hold application data.
        shown = ", ".join(str(one) if isinstance(one, int) else "_" for one in (*arguments, *named.values()))
        return tape.call(f"{label}({shown})", kind, lambda: find()(*arguments, **named), hide)

    return call


def _attribute(tape: Tape, label: str, kind: Any, read: Callable[[], Any], hide: Callable[[Any], Any]) -> property:
    watched = WatchedValue(label, kind)

    def get(_self: object) -> Any:
        if not tape.is_driver_asking:
            return read()
        return tape.seen(watched, lambda: hide(read()))

    return property(get)
