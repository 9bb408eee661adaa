"""Declares a renamed field, a changed default or a removed field, so that the stored form stays as it is.

None of this is state. A client, a watch and a backup read a row with the class alone.
"""

from collections.abc import Callable
from types import GenericAlias
from typing import Annotated, Any, Final, NotRequired, ReadOnly, Required, get_args, get_origin

import attrs

from .record_kinds import ABSENT

_DROPPED: Final = "_replog_dropped"


@attrs.frozen(eq=False)
class Stored:
    """Keeps the stored form of a record's field when its class changes: ``Annotated[UUID, replog.Stored("assignee")]``.

    Args:
        name: The field's name in rows, calls and JSON. Pass the old name when you rename the field.
        default: The value of the field in a row that lacks it. Pass the old default when you change the default. When
            you add a field without a constant default, pass the value for the existing rows. Never change it later.
    """

    name: str = attrs.field(default="", validator=attrs.validators.instance_of(str))
    default: Any = attrs.field(default=ABSENT, kw_only=True)


def dropped[C: type](*names: str, **values: object) -> Callable[[C], C]:
    """Declare the fields that a record class no longer has: ``@replog.dropped("note", fax="none")``.

    Reads and calls ignore these fields. A stored row keeps their values until a command writes that row again.

    Args:
        names: The stored names of the fields that had a default.
        values: For each field that had no default, the value that older clients and a rollback get in its place. It is
            None, a scalar, an enum member, a record, a tuple of these, or an empty collection.

    Raises:
        TypeError: A name is no string, or a value is a list, set or dict with items.
    """
    if not all(isinstance(name, str) for name in names):
        raise TypeError('replog.dropped takes the names of fields, as in @replog.dropped("note")')
    for name, value in values.items():
        if type(value) in (list, set, frozenset, dict, frozendict) and value:
            raise TypeError(f"the value for the dropped field {name} must be an empty collection, not {value!r:.100}")

    def decorate(cls: C) -> C:
        setattr(cls, _DROPPED, dropped_fields(cls) | dict.fromkeys(names, ABSENT) | values)
        return cls

    return decorate


def dropped_fields(cls: type) -> dict[str, Any]:
    """Return the dropped fields of a class and its bases, each with the value that replaces it, or ``ABSENT``."""
    found: dict[str, Any] = {}
    for base in (*cls.__bases__, *vars(cls).get("__orig_bases__", ())):  # only the second has those of a ``TypedDict``
        if isinstance(origin := get_origin(base) or base, type):
            found |= dropped_fields(origin)
    found.update(vars(cls).get(_DROPPED, {}))
    return found


def type_of_filler(value: object) -> Any:
    """Return the annotation for the value of a dropped field. A tuple with items stands for one of fixed length."""
    if type(value) is tuple and value:
        return GenericAlias(tuple, tuple(map(type_of_filler, value)))
    return type(value)


def without_stored(hint: Any) -> tuple[Any, list[Stored]]:
    """Split the annotation of a field into its type and the ``Stored`` objects that apply to the whole field."""
    origin = get_origin(hint)
    if origin not in (Annotated, Final, Required, NotRequired, ReadOnly):
        return hint, []
    inner, *extras = get_args(hint)
    inner, found = without_stored(inner)
    found += [one for one in extras if isinstance(one, Stored)]
    if not found:
        return hint, []
    others = [one for one in extras if not isinstance(one, Stored)]
    if origin is not Annotated:
        return origin[inner], found
    return Annotated[(inner, *others)] if others else inner, found
