"""*Handlers*: methods of a service or part that one of its parts calls at an event, such as the end of a job.

A handler is no command, so no client or timer can call it. It changes what its part's commands do, so it is versioned
and checked like an index: the description of the part's table lists the handlers that are in force.
"""

import inspect
from collections.abc import Callable, Iterator, Mapping
from functools import lru_cache
from typing import Any, Final, NamedTuple

from .calls.methods import MARKER_ATTRIBUTE, check_not_static, check_plain_method, check_since
from .class_members import Attachable, Layout
from .context import Frame

_ATTRIBUTE: Final = "_replog_handles"


class _Mark(NamedTuple):
    """What a decorator stores on a method. ``part`` is the object that the class body names."""

    part: Attachable
    event: str
    since: int


class _Subject(NamedTuple):
    """What a method handles. An override that is decorated with the same subject replaces that handler."""

    part_attribute: str
    event: str
    since: int


class Handler(NamedTuple):
    """A method that ``part`` calls at ``event``, from the service version ``since`` on.

    Attributes:
        owner: The part that has the method, or None if the service has it.
        part_attribute: The name of ``part`` in the class that has the method.
    """

    part: Any
    event: str
    since: int
    function: Callable[..., Any]
    owner: Attachable | None
    part_attribute: str

    def accepts(self, count: int) -> bool:
        """Return whether the method can be called with ``count`` arguments after ``self``."""
        inner = inspect.unwrap(self.function)
        code = inner.__code__
        required_count = code.co_argcount - len(inner.__defaults__ or ())
        is_variadic = bool(code.co_flags & inspect.CO_VARARGS)
        return bool(required_count <= count + 1 and (count < code.co_argcount or is_variadic))

    def run(self, frame: Frame, *arguments: object) -> None:
        """Call the method. A service has no instance state, so any instance serves as ``self``."""
        self.function(object.__new__(frame.layout.cls) if self.owner is None else self.owner, *arguments)


def mark_handler[F: Callable[..., Any]](function: F, part: Attachable, event: str, since: int) -> F:
    """Mark a method as the handler of an event of ``part``, and return it.

    Raises:
        TypeError: ``function`` is not an ordinary method.
        ValueError: ``since`` is not a version.
    """
    check_since(since)
    check_plain_method(function, event)
    vars(function)[_ATTRIBUTE] = [*vars(function).get(_ATTRIBUTE, ()), _Mark(part, event, since)]
    return function


def handler_at(layout: Layout, part: Attachable, event: str, version: int) -> Handler | None:
    """Return the handler that runs while ``version`` is active, or None."""
    for handler in handlers_of(layout).get((part._replog_path, event), ()):
        if handler.since <= version:
            return handler
    return None


def handlers_at(layout: Layout, version: int) -> Iterator[Handler]:
    """Yield every handler of exactly this class that runs while ``version`` is active."""
    for (_, event), (newest, *_) in handlers_of(layout).items():
        if handler := handler_at(layout, newest.part, event, version):
            yield handler


@lru_cache(maxsize=64)
def handlers_of(layout: Layout) -> Mapping[tuple[str, str], list[Handler]]:
    """Return the handlers of a class and its parts by the path of their part and their event, newest first.

    Raises:
        TypeError: A handler does not fit its part, its class or the other handlers.
    """
    found: dict[tuple[str, str], list[Handler]] = {}
    for owner in (None, *layout.parts):
        for handler in _declared(layout.cls if owner is None else type(owner), owner):
            _check(layout, handler, others := found.setdefault((handler.part._replog_path, handler.event), []))
            others.append(handler)
            others.sort(key=lambda one: -one.since)
    return found


def _declared(cls: type, owner: Attachable | None) -> Iterator[Handler]:
    """Yield the handlers in one class. An override without a decorator inherits that of the method it overrides."""
    members = [*vars(base).items() for base in reversed(cls.__mro__)]
    by_name: dict[str, dict[_Subject, Handler]] = {}
    for name, value in members:
        check_not_static(value, _ATTRIBUTE)
        if not inspect.isfunction(value):
            by_name.pop(name, None)
        elif marks := vars(value).get(_ATTRIBUTE):
            for part, event, since in marks:
                attribute = next((key for key, one in members if one is part), "")
                if not isinstance(own := getattr(cls if owner is None else owner, attribute, None), Attachable):
                    raise TypeError(f"the queue of the handler {value.__qualname__} must be an attribute of its class")
                handler = Handler(own, event, since, value, owner, attribute)
                by_name.setdefault(name, {})[_Subject(attribute, event, since)] = handler
        elif inherited := by_name.get(name):
            last = next(reversed(inherited.values())).function
            inherited |= {key: one._replace(function=value) for key, one in inherited.items() if one.function is last}
    return (*handlers.values() for handlers in by_name.values())


def _check(layout: Layout, handler: Handler, others: list[Handler]) -> None:
    """Raise ``TypeError`` if a handler is declared wrongly. ``others`` handle the same event of the same part."""
    name = handler.function.__qualname__.rpartition("<locals>.")[2]
    if MARKER_ATTRIBUTE in vars(handler.function):
        raise TypeError(f"{name} is a handler, so it cannot also be a command, query or invariant")
    if handler.since > layout.version:
        raise TypeError(
            f"{name} needs version {handler.since}, but the service class has version {layout.version}; declare it: "
            f"class {layout.cls.__name__}(..., version={handler.since})"
        )
    for other in others:
        if other.since == handler.since:
            raise TypeError(
                f"{handler.part_attribute} has two {handler.event} handlers: {other.function.__name__} and "
                f"{handler.function.__name__}. Call one from the other"
            )
    handler.part._replog_check_handler(handler, name)
