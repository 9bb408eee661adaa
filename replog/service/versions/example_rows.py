"""Makes up rows of a type, so that a trial also runs the conversions of an empty table.

Every process makes the same rows. The application may refuse them, which says nothing about its code.
"""

from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta, tzinfo
from decimal import Decimal
from typing import Any, Final, NamedTuple
from uuid import UUID

from replog.service.tables.stored_form import StoredTable
from replog.service.values.record_codecs import Record
from replog.service.values.value_codecs import Choice, Fixed, Items, Nullable, Pairs, Parsed, Shape, Union, pack

_DEPTH_MAX: Final = 5
_ITEMS: Final = 8
"""Two processes are unlikely to have a set of this many strings in the same order."""


class _Style(NamedTuple):
    """The look of an example: the format of its strings, which member of a choice it has, and if it omits values."""

    text: str
    member: int
    is_sparse: bool = False


_STYLES: Final = (
    _Style("{}", 0),
    _Style("user{}@example.com", -1),
    _Style("a, b, c, d, e, f, g, {}", 1),
    _Style("{}", 0, is_sparse=True),
)


def example_rows(table: StoredTable, version: int) -> list[tuple[bytes, bytes]]:
    """Return a few stored keys and rows, as ``version`` of the service could have written them."""
    rows = []
    for style in _STYLES:
        with suppress(Exception):  # the type has no example, or its key class refuses it
            key = table.key_shape.structure(_plain(table.key_shape, style))
            plain = _plain(table.row_shape(version), style)
            rows.append((table.stored_key(key), pack((table.row_version_at(version), plain))))
    return rows


def _plain(shape: Shape, style: _Style, number: int = 1, depth: int = 0) -> Any:
    """Return the plain data of one value. Values with different numbers differ, if their type allows that."""

    def inner(part: Shape, number: int = number) -> Any:
        return _plain(part, style, number, depth + 1)

    if depth > 2 * _DEPTH_MAX:
        raise ValueError(f"{shape.name} is nested too deeply")
    if style.is_sparse or depth >= _DEPTH_MAX:
        count = 0
    elif depth <= 2:
        count = _ITEMS
    else:
        count = 1
    match shape:
        case Record():
            return {field.name: inner(field.shape) for field in shape.fields}
        case Nullable():
            return inner(shape.parts[0]) if count else None
        case Union():
            member = shape.parts[style.member % len(shape.parts)]
            return [member.name, inner(member)]
        case Items():
            return [inner(shape.parts[0], number + at) for at in range(count)]
        case Pairs():
            return [[inner(part, number + at) for part in shape.parts] for at in range(count)]
        case Fixed():
            return list(map(inner, shape.parts))
    return shape.unstructure(_scalar(shape, style, number))


def _scalar(shape: Shape, style: _Style, number: int) -> object:
    if isinstance(shape, (Choice, Parsed)):
        values = shape.values if isinstance(shape, Choice) else shape.examples
        return values[(style.member + number - 1) % len(values)]
    text = style.text.format(number)
    days = timedelta(number)
    scalars: dict[type, object] = {
        type(None): None,
        bool: not style.is_sparse,
        int: number,
        float: float(number),
        Decimal: Decimal(number),
        bytes: text.encode(),
        UUID: UUID(int=number),
        datetime: datetime(2001, 1, 1, tzinfo=UTC) + days,
        date: date(2001, 1, 1) + days,
        time: time(9),
        timedelta: days,
        tzinfo: UTC,
    }
    return scalars.get(shape.first_class, text)
