"""``AttributeCheck`` notices a state machine that keeps data in its own attributes, where a restart loses it.

It compares an outline of each attribute with the one from the start, so it adds nothing to a command. An outline covers
a bounded number of objects, and runs none of the application's code. The check can therefore miss a change deep inside
a large value, or inside an object that is written in C.
"""

from __future__ import annotations

import datetime
import enum
import sys
from array import array
from collections import deque
from contextlib import suppress
from decimal import Decimal
from functools import cached_property
from itertools import chain, islice
from types import MemberDescriptorType, SimpleNamespace
from typing import Any, Final

from replog.state_machine import StateMachine

OBJECTS_MAX: Final = 200
"""How many objects the outline of one attribute covers."""
_SCALARS: Final = (bool, int, float, str, bytes, Decimal, datetime.datetime, datetime.date, datetime.timedelta)
_MUTABLE: Final = (list, dict, set, deque, bytearray, array)
_COLLECTIONS: Final[tuple[Any, ...]] = (*_MUTABLE, tuple, frozenset)
_DATA_MODULES: Final = frozenset({"collections", "fractions", "queue", "uuid"})
_OPAQUE_PACKAGES: Final = (sys.stdlib_module_names - _DATA_MODULES) | {
    "replog",
    "structlog",
    "prometheus_client",
    "opentelemetry",
}
"""Their objects, such as loggers, locks and metrics, change without holding the application's data."""


class AttributeCheck:
    """Finds the attributes of one state machine that have changed since this object was created.

    Attributes:
        changed: The names that ``check`` has found so far.
    """

    def __init__(self, machine: StateMachine) -> None:
        self._machine = machine
        self.changed: list[str] = []
        self.forget_changes()

    def forget_changes(self) -> None:
        """Compare later values with the present ones."""
        self._outlines = self._take_outlines()

    def check(self) -> bool:
        """Return whether a further attribute has changed. Call this between two commands."""
        found = [name for name, outline in self._take_outlines().items() if outline != self._outlines.get(name)]
        self.changed += found
        return bool(found)

    @property
    def message(self) -> str:
        """The warning about the changed attributes."""
        return (
            f"{type(self._machine).__name__} has changed {', '.join(f'self.{name}' for name in self.changed)}. An "
            "attribute is not replicated, and a restart loses it. Keep the data in the state, or keep your own store "
            "with replog.recipes.Log and its method replicate. If the attribute is only a cache, put `cache` in its "
            "name."
        )

    def _take_outlines(self) -> dict[str, list[object]]:
        classes = [cls for cls in reversed(type(self._machine).__mro__) if not _is_opaque(cls)]
        members = ((name, _unwrapped(one)) for cls in classes for name, one in vars(cls).items())
        shared = {name: one for name, one in members if issubclass(type(one), _MUTABLE)}
        return {
            name: _outline(value, self._machine)
            for name, value in (shared | _attributes(self._machine)).items()
            if not (name.startswith(("__", "_replog")) or "cache" in name.lower() or name in self.changed)
        }


def _unwrapped(member: Any) -> Any:
    """Return the container that a service's ``ClassData`` stands for, or any other member of a class unchanged."""
    return member._replog_value if hasattr(type(member), "_replog_value") else member


def _is_opaque(cls: type) -> bool:
    return cls is not SimpleNamespace and str(cls.__module__).partition(".")[0] in _OPAQUE_PACKAGES


def _attributes(value: object) -> dict[str, Any]:
    found: dict[str, Any] = {}
    if not _is_opaque(type(value)):
        with suppress(Exception):  # the object has only slots, or is a proxy
            found.update(object.__getattribute__(value, "__dict__"))
        for cls in type(value).__mro__[:-1]:
            for name, member in vars(cls).copy().items():
                if type(member) is cached_property:
                    found.pop(name, None)
                elif type(member) is MemberDescriptorType:
                    with suppress(AttributeError, TypeError):  # the slot is empty, or belongs to another class
                        found[name] = member.__get__(value)
    return found


def _outline(root: object, machine: StateMachine) -> list[object]:
    """Return the scalars, lengths and types in a value, breadth first."""
    outline: list[object] = []
    objects: list[Any] = [root]
    for value in objects:
        cls = type(value)
        limit = OBJECTS_MAX - len(objects)
        if type(cls) is type and cls in _SCALARS:
            outline.append(str(value) if cls is Decimal else value)  # comparing a signalling NaN would raise
        elif value is machine or issubclass(cls, enum.Enum):
            outline.append(id(value))
        elif base := next((one for one in _COLLECTIONS if issubclass(cls, one)), None):
            outline.append(base.__len__(value))
            with suppress(RuntimeError):  # another thread is changing it
                objects += islice(
                    chain.from_iterable(dict.items(value)) if base is dict else base.__iter__(value), limit
                )
        else:
            outline.append(id(cls))
            objects += islice(_attributes(value).values(), limit)
    return outline
