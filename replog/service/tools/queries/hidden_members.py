"""Decides which tables and methods of a service are hidden from the gateway, its console and lists of methods.

A table, part or method is hidden if its stored name starts with an underscore, or if the application declares it only
under attributes that do. Everything in a hidden part is hidden too. A recipe's own attributes do not count, because a
recipe declares every table with an underscore.
"""

import functools
import inspect
from typing import NamedTuple

from replog.service.class_members import Attachable, Layout
from replog.service.tables.table import Table

_CACHED_LAYOUTS_MAX = 16


class HiddenMembers(NamedTuple):
    """The stored names of the hidden tables, and the called names of the hidden methods."""

    tables: frozenset[str]
    methods: frozenset[str]


def has_underscore(name: str) -> bool:
    """Return whether a stored name, or the name of one of its parts, starts with an underscore."""
    return "._" in f".{name}"


@functools.lru_cache(_CACHED_LAYOUTS_MAX)
def hidden_members(layout: Layout) -> HiddenMembers:
    """Return what one class of a service hides."""
    private = _private_attributes(layout)
    parts = tuple(one._replog_path for one in private if isinstance(one, Attachable))
    tables = {one.name for one in private if isinstance(one, Table)}
    tables.update(name for name in layout.tables if has_underscore(name) or name.startswith(parts))
    methods = {
        name
        for name, method in layout.methods.items()
        if has_underscore(name) or name.startswith(parts) or _is_private(method.function.__name__, method.function)
    }
    return HiddenMembers(frozenset(tables), frozenset(methods))


def is_hidden_method(layout: Layout, name: str, version: int) -> bool:
    """Return whether a method is hidden in ``version`` or in the newest class, which old callers cannot get around."""
    return name in hidden_members(layout.at(version)).methods or name in hidden_members(layout).methods


def _private_attributes(layout: Layout) -> list[object]:
    """Return the tables and parts that are declared only under private attributes."""
    owners = [(layout.cls, layout.cls), *((part, type(part)) for part in layout.parts)]
    private = []
    public = set()
    for owner, owner_class in owners:
        for cls in owner_class.__mro__:
            for name in vars(cls):
                member = inspect.getattr_static(owner, name, None)
                if _is_private(name, cls):
                    private.append(member)
                else:
                    public.add(id(member))
    return [member for member in private if id(member) not in public]


def _is_private(attribute: str, definition: object) -> bool:
    return attribute.startswith("_") and not definition.__module__.startswith("replog.")
