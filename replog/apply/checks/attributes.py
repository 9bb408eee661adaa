"""Fails a command that keeps data in an attribute, or in another variable of its process (D5).

Only the leader runs a command, so a counter in ``self`` would start again on the next leader. For a plain state
machine, the guard compares each attribute's identity and length, which is cheap. ``apply.checks.attribute_check`` warns
of changes deeper inside a value. A service's attributes are read-only. ``process_variables`` covers both kinds.
"""

import sys
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cache
from inspect import getattr_static
from types import FunctionType, MemberDescriptorType
from typing import Any, Final, NoReturn

from replog.apply.deploys.versions import PROCESS_VARIABLES
from replog.apply.machine_hooks import hooks_of
from replog.apply.machine_wrapper import application_machines
from replog.state_machine import StateMachine

from .owners import class_of
from .process_variables import refusals, watch_invalidations, watch_iterators

_CONTAINERS: Final = (list, dict, set, deque, bytearray)
_INTERNAL: Final = ("__", "_abc_", "_replog")


@cache
def is_cache_name(name: str) -> bool:
    """Return whether an attribute with this name is a cache, which a command may change."""
    return "cache" in name.lower() and not name.startswith(_INTERNAL)


@cache
def is_data_name(name: str) -> bool:
    """Return whether an attribute with this name is the application's, and no cache."""
    is_wrapped_method = name in ("apply", "migrate_step")  # `replog dev` replaces these on the instance
    return "cache" not in name.lower() and not (is_wrapped_method or name.startswith(_INTERNAL))


def own_classes(cls: type) -> list[type]:
    """Return a class and its bases, except those of Python and of replog."""
    packages = ((base, str(base.__module__).partition(".")[0]) for base in cls.__mro__)
    return [base for base, package in packages if package != "replog" and package not in sys.stdlib_module_names]


def stored_attributes(owner: object) -> dict[str, Any]:
    """Return what an object has in its dictionary and its slots, or a class in its body. Run none of their code."""
    cls: Any = type(owner)
    if issubclass(cls, type):
        return dict(vars(owner))
    found: dict[str, Any] = {}
    with suppress(Exception):  # the object has only slots, or is a proxy
        found.update(object.__getattribute__(owner, "__dict__"))
    for name, slot in _slots(cls):
        with suppress(AttributeError, TypeError):  # the slot is empty, or belongs to another class
            found[name] = slot.__get__(owner)
    return found


@cache
def _slots(cls: type) -> list[tuple[str, MemberDescriptorType]]:
    """Return the name and the descriptor of each ``__slots__`` attribute of a class and its bases."""
    members = [*vars(base).copy().items() for base in cls.__mro__[:-1]]
    return [(name, member) for name, member in members if type(member) is MemberDescriptorType]


def plain_machines(machine: StateMachine) -> list[StateMachine]:
    """Return those of ``application_machines`` that can assign to an attribute, and that only the leader runs."""
    hooks = ((one, hooks_of(one)) for one in application_machines(machine))
    return [one for one, own in hooks if not (own.is_service or own.deterministic)]


def classes_and_parts(machine: StateMachine) -> list[object]:
    """Return the application's classes of a state machine and of its parts, and then those parts."""
    members = [member for one in application_machines(machine) for member in (type(one), *hooks_of(one).members())]
    classes = [*own_classes(class_of(one)) for one in members]
    parts = [one for one in members if not isinstance(one, type)]
    return list({id(one): one for one in (*classes, *parts)}.values())


class AttributeGuard:
    """Watches the variables of a state machine, and of the state machines that it wraps.

    Args:
        is_rehearsal: Whether to apply the newest rules at every cluster version, to show what an upgrade would refuse.
    """

    def __init__(self, machine: StateMachine, *, is_rehearsal: bool = False) -> None:
        self._machines = [(one, _declared_names(type(one))) for one in plain_machines(machine)]
        self._is_rehearsal = is_rehearsal
        watched = [_watch(owner) for owner in (*classes_and_parts(machine), *plain_machines(machine))]
        self._has_process_variables = any(watched)
        self.is_needed = self._has_process_variables or bool(self._machines)
        """Whether ``around`` can ever refuse a command."""
        self.refused: tuple[Any, str] | None = None
        """The first command or migration step that has changed a variable, and the message of its error."""

    def around[Step, T](self, apply: Callable[[Any, Step], T]) -> Callable[[Any, Step], T]:
        """Return an ``apply`` that raises ``TypeError`` after it has changed a variable that other nodes would lack."""
        if self._has_process_variables:
            apply = self._around_process_variables(apply)
        if self._machines and self._attributes():
            apply = self._around_attributes(apply)
        return apply

    def _around_attributes[Step, T](self, apply: Callable[[Any, Step], T]) -> Callable[[Any, Step], T]:
        """Refuse a step that rebinds or resizes an attribute that was not None."""

        def guarded(state: Any, step: Step) -> T:
            before = self._attributes()
            reply = apply(state, step)
            for machine, name, value, size in before:
                if getattr(machine, name, None) is not value or _size(value) != size:
                    _undo_assignments(before)
                    self._refuse(step, _refusal(machine, name))
            return reply

        return guarded

    def _around_process_variables[Step, T](self, apply: Callable[[Any, Step], T]) -> Callable[[Any, Step], T]:
        def guarded(state: Any, step: Step) -> T:
            messages: list[str] = []
            with refusals.set(messages):
                reply = apply(state, step)
            if messages and (self._is_rehearsal or state.versions.cluster >= PROCESS_VARIABLES):
                self._refuse(step, messages[0])
            return reply

        return guarded

    def _refuse(self, step: object, message: str) -> NoReturn:
        self.refused = self.refused or (step, message)
        raise TypeError(message)

    def _attributes(self) -> list[tuple[StateMachine, str, object, int]]:
        """Return the owner, name, value and length of each data attribute. Only a container has a length above 0."""
        return [
            (machine, name, value, _size(value))
            for machine, declared in self._machines
            for name in (*declared, *vars(machine))
            if is_data_name(name) and (value := getattr(machine, name, None)) is not None
        ]


def _watch(owner: object) -> bool:
    """Watch an owner's iterators, and the module of a class. Return whether there is anything to watch."""
    attributes = {name: value for name, value in stored_attributes(owner).items() if is_data_name(name)}
    has_iterators = watch_iterators(owner, attributes)
    return (isinstance(owner, type) and _watch_module(owner)) or has_iterators


@cache
def _watch_module(cls: type) -> bool:
    return watch_invalidations(_functions_of_module(cls))


def _functions_of_module(cls: type) -> Iterator[FunctionType]:
    """Yield a class's methods and the other functions of its module, also those inside classes and decorators."""
    pending: list[object] = [cls]
    seen: set[int] = set()
    has_globals = False
    for value in pending:
        if id(value) in seen:
            continue
        seen.add(id(value))
        if type(value) is FunctionType:
            for cell in value.__closure__ or ():
                with suppress(ValueError):  # the cell is empty
                    pending.append(cell.cell_contents)
            if value.__globals__.get("__name__") == cls.__module__:
                yield value
                pending += () if has_globals else value.__globals__.values()
                has_globals = True
        is_own_class = issubclass(type(value), type) and value.__module__ == cls.__module__
        if is_own_class or hasattr(type(value), "__get__"):
            pending += stored_attributes(value).values()


def _declared_names(cls: type) -> list[str]:
    """Return the names of a class's slots, and of the values in its body that are no methods or properties."""
    members = {name: getattr_static(cls, name) for base in own_classes(cls) for name in vars(base)}
    values = [name for name, member in members.items() if not hasattr(type(member), "__get__")]
    return list(filter(is_data_name, [*values, *dict(_slots(cls))]))


def _size(value: object) -> int:
    return len(value) if isinstance(value, _CONTAINERS) else 0


def _undo_assignments(before: list[tuple[StateMachine, str, object, int]]) -> None:
    """Rebind the attributes as they were, or a retry would find a flag that stands for discarded writes."""
    for machine, name, value, _ in before:
        if getattr(machine, name, None) is not value:
            object.__setattr__(machine, name, value)


def _refusal(machine: StateMachine, name: str) -> str:
    return (
        f"a command cannot change {type(machine).__name__}.{name}: only the leader runs it, so no other node would "
        "have the change. Keep the data in the state. If the attribute is only a cache, put `cache` in its name"
    )
