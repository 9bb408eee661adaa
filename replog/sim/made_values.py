"""The values that a service has returned or stored, such as ids and tokens, as arguments for later calls.

Such a value may differ in each run. A call therefore remembers where each of its values came from, and a repetition
passes whatever appears there this time.
"""

from collections.abc import Iterator, Mapping
from datetime import date, datetime
from decimal import Decimal
from typing import Any, Final, NamedTuple
from uuid import UUID

from replog.service.values.record_codecs import Keyed, Record
from replog.service.values.value_codecs import Shape

_SCALARS: Final = (UUID, str, bytes, int, Decimal, date, datetime)
_ITEMS_MAX: Final = 5
"""How many items of each container are kept."""


class Origin(NamedTuple):
    """Where a value has appeared.

    Attributes:
        step: The number of the step.
        table: The table in which that step has added or changed rows, or "" for the result of its call.
        path: Python source that selects the value, with ``{}`` for the result or the list of those rows.
    """

    step: int
    table: str
    path: str


class Made(NamedTuple):
    """A value, its origin, and the name of its field, which is "" for a whole result or a row's key."""

    value: Any
    origin: Origin
    field: str


class Borrowed(NamedTuple):
    """A made value inside the argument ``parameter`` of a call."""

    parameter: str
    shape: Shape
    value: Any
    origin: Origin


def records_in(*shapes: Shape) -> dict[type, Record]:
    """Return the shape of each class of records that can occur in values of these shapes."""
    parts = [part for shape in shapes for part in shape.walk()]
    return {one.classes[0]: one for one in parts if isinstance(one, Record) and not isinstance(one, Keyed)}


def scalars(value: Any, records: Mapping[type, Record], origin: Origin, field: str = "") -> Iterator[Made]:
    """Yield the ids, texts, numbers and times in ``value``."""

    def inside(part: Any, path: str, name: str = field) -> Iterator[Made]:
        return scalars(part, records, origin._replace(path=path.format(origin.path)), name)

    if type(value) in _SCALARS:
        yield Made(value, origin, field)
    elif record := records.get(type(value)):
        for one in record.fields:
            yield from inside(getattr(value, one.attribute), f"{{}}.{one.attribute}", one.attribute)
    else:
        match value:
            case list() | tuple():
                for index, item in enumerate(value[:_ITEMS_MAX]):
                    yield from inside(item, f"{{}}[{index}]")
            case set() | frozenset():
                yield from inside(sorted(value, key=repr), "sorted({}, key=repr)")
            case Mapping():  # by position, because the keys may be random too
                yield from inside(list(value), "list({})")
                yield from inside(list(value.values()), "list({}.values())")
