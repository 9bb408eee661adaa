"""``AttributeCheck`` notices a state machine that changes data deep inside one of its attributes.

A command that rebinds or resizes an attribute fails (``apply.checks.attributes``). A deeper look would be too slow
for each command, so this check runs now and then, and can only warn. It compares an outline of each attribute with an
earlier one. An outline covers a bounded number of objects, and runs none of the application's code. The check can
therefore miss a change deep inside a large value, or inside an object that is written in C.
"""

import datetime
import enum
import sys
from array import array
from collections import deque
from contextlib import suppress
from decimal import Decimal
from functools import cached_property
from itertools import chain, islice
from types import SimpleNamespace
from typing import Any, Final

from replog.state_machine import StateMachine

from .attributes import is_data_name, own_classes, stored_attributes
from .owners import unwrapped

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
        before, self._outlines = self._outlines, self._take_outlines()
        found = [name for name, outline in self._outlines.items() if outline != before.get(name, outline)]
        self.changed += found
        return bool(found)

    @property
    def message(self) -> str:
        """The warning about the changed attributes."""
        return (
            f"{type(self._machine).__name__} has changed {', '.join(f'self.{name}' for name in self.changed)}. An "
            "attribute is not replicated, so the next leader lacks the change. Keep the data in the state, or keep "
            "your own store with replog.recipes.Log and its method replicate. If the attribute is only a cache, put "
            "`cache` in its name."
        )

    def _take_outlines(self) -> dict[str, list[object]]:
        classes = reversed(own_classes(type(self._machine)))
        members = ((name, unwrapped(one)) for cls in classes for name, one in vars(cls).items())
        shared = {name: one for name, one in members if issubclass(type(one), _MUTABLE)}
        return {
            name: _outline(value, self._machine)
            for name, value in (shared | _attributes(self._machine)).items()
            if value is not None and is_data_name(name) and name not in self.changed
        }


def _is_opaque(cls: type) -> bool:
    return cls is not SimpleNamespace and str(cls.__module__).partition(".")[0] in _OPAQUE_PACKAGES


def _attributes(value: object) -> dict[str, Any]:
    """Return the attributes of an object, without the results of its cached properties."""
    cls = type(value)
    if _is_opaque(cls):
        return {}
    cached: set[str] = set()
    for base in cls.__mro__:
        members = vars(base).copy()
        cached.update(name for name, member in members.items() if type(member) is cached_property)
    return {name: one for name, one in stored_attributes(value).items() if name not in cached}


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
