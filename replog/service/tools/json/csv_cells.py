"""Reads the cells of a CSV file as typed values, for ``replog table import``.

A cell has the JSON form of its value, without quotes around a string. The spellings of PostgreSQL, SQLite and
spreadsheets are accepted too, where they have only one meaning. A cell of None is empty and has no quotes.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from datetime import datetime, time, timedelta
from decimal import Decimal
from functools import partial
from typing import Any, Final

import msgspec

from replog.service.values.record_codecs import Keyed, Record
from replog.service.values.value_codecs import INT, Choice, Dynamic, Items, Nullable, Shape, Union

from . import json_form
from .json_containers import form_of
from .json_scalars import DIGITS_MAX, JsonError, json_type, shown, unfit

CellReader = Callable[[str | None], Any]
"""Converts a cell to plain data, or raises ``JsonError``."""

QUOTED_EMPTY: Final = '""'
_LIKE_JSON: Final = re.compile(r'[-0-9{\["]|true|false|null')
_INTEGER: Final = re.compile(rf"[+-]?[0-9]{{1,{DIGITS_MAX}}}")
_NUMBER: Final = re.compile(r"[+-]?([0-9]+(\.[0-9]*)?|\.[0-9]+)([eE][+-]?[0-9]{1,17})?")
_GROUPED: Final = re.compile(r"^[+-]?[0-9]{1,3}[.,'\s][0-9]{3}(?![0-9])")
_NOT_FINITE: Final = {"nan": "NaN", "inf": "Infinity", "-inf": "-Infinity"}
_BOOLEANS: Final = dict.fromkeys(("true", "t", "yes", "1"), True) | dict.fromkeys(("false", "f", "no", "0"), False)
_TIME: Final = re.compile(
    r"(?:([0-9]{4}-[0-9]{2}-[0-9]{2})[T ])?([0-9]{1,2})(:[0-9:.]+) ?(?:(Z|UTC)|([+-][0-9]{2})(?::?([0-9:]{2,5}))?)?"
)
_INTERVAL: Final = re.compile(
    r"(?:([+-]?[0-9]{1,9}) days?,? ?)?(?:([+-]?)([0-9]{1,12}):([0-5][0-9]):([0-5][0-9](?:\.[0-9]{1,6})?))?"
)
_ARRAY_ITEM: Final = re.compile(r'(?:"((?:[^"\\]|\\.)*+)"|([^",{}\\]+))(?:,(?!\Z)|\Z)', re.DOTALL)


class Spelling(msgspec.Struct, frozen=True):
    """What a column needs so that no two of its values have the same cell.

    Attributes:
        json_types: The JSON types of the values that a string could be mistaken for, as in ``int | str``. A string gets
            its JSON quotes only if it is the JSON text of such a value, or of a string.
        spells_null: An empty cell means something else: the key "", or a missing key of a ``TypedDict``. None is then
            ``null``.
    """

    json_types: frozenset[str] = frozenset()
    spells_null: bool = False


class CellStyle(msgspec.Struct, frozen=True):
    """How a file writes its cells.

    Attributes:
        unescapes: ``replog table export`` wrote the cells, though another program may have saved them again.
        is_suspect: The file is no export, and the operator has not asked to take ambiguous cells as they are written.
        is_null_explicit: A cell of None stands for a database's NULL, and never for an empty string.
        quotes_all: Every cell has quotes, so an empty string may stand for None.
    """

    unescapes: bool = False
    is_suspect: bool = False
    is_null_explicit: bool = False
    decimal_mark: str = "."
    quotes_all: bool = False


def spellings(key: Shape, row: Shape) -> list[Spelling]:
    """Return the spelling of each column of a table: the key, and then the fields or the whole row."""
    found = [_spelling(key, is_empty_taken=_has_empty_text(key))]
    if not isinstance(row, Record):
        return [*found, _spelling(row)]
    for field in row.fields:
        found.append(_spelling(field.shape, is_empty_taken=isinstance(row, Keyed) and not field.is_required))
    return found


def _has_empty_text(shape: Shape) -> bool:
    """Return whether the empty string is the JSON form of a value, as it can also be for a member of an enum."""
    try:
        json_form.plain_from_json(shape, "")
    except JsonError:
        return False
    return True


def _spelling(shape: Shape, *, is_empty_taken: bool = False) -> Spelling:
    spells_null = is_empty_taken and _is_nullable(shape)
    json_types = form_of(shape).usual_types if _is_mixed(shape) else {"string", "null"} if spells_null else ()
    return Spelling(frozenset(json_types), spells_null)


def spelled(data: Any, spelling: Spelling) -> Any:
    """Return what a cell must hold in place of JSON data, so that ``cell_reader`` gives the same value back."""
    if data is None and spelling.spells_null:
        return "null"
    return json_form.dumps(data) if type(data) is str and _is_json(data, spelling) else data


def _is_json(text: str, spelling: Spelling) -> bool:
    """Return whether an export means JSON by this text, and not the string itself."""
    if not (spelling.json_types and _LIKE_JSON.match(text)):
        return False
    try:
        return json_type(json.loads(text, parse_float=Decimal, parse_int=Decimal)) in spelling.json_types
    except (ValueError, ArithmeticError):
        return False
    except RecursionError:  # it may be a value that is nested too deeply, which must not become a string
        return True


def _present(shape: Shape) -> Shape:
    return shape.parts[0] if isinstance(shape, Nullable) else shape


def _is_nullable(shape: Shape) -> bool:
    return "null" in form_of(shape).usual_types


def _is_mixed(shape: Shape) -> bool:
    return form_of(shape).usual_types - {"null"} > {"string"}


def cell_reader(shape: Shape, style: CellStyle, spelling: Spelling | None = None) -> CellReader:
    """Return the function that reads the cells of a column. ``spelling`` is given if an export has that column."""
    is_nullable = _is_nullable(shape)
    read_text = _text_reader(shape if _is_mixed(shape) else _present(shape), style)
    if spelling and spelling.json_types:
        read_text = partial(_spelled_text, shape, style, spelling, read_text)
    if style.decimal_mark == "," and _may_be_fraction(_present(shape)):
        read_text = partial(_with_decimal_comma, read_text)

    def read(cell: str | None) -> Any:
        if cell:
            return read_text(cell)
        if cell is not None or not (is_nullable or style.is_null_explicit):
            try:
                empty = read_text("")
            except JsonError:
                pass
            else:
                if is_nullable and style.quotes_all:
                    raise JsonError(
                        f"may be None or empty; pass --null '{QUOTED_EMPTY}' if it is None, or else --verbatim"
                    )
                return empty
        if not is_nullable:
            raise JsonError(f"has no value, and its type {shape.name} does not allow None")
        return json_form.plain_from_json(shape, None)

    return read


def _spelled_text(shape: Shape, style: CellStyle, spelling: Spelling, read: Callable[[str], Any], text: str) -> Any:
    """Read a cell of a column in which an export puts JSON quotes around some strings."""
    if _is_mixed(shape):
        is_string = style.unescapes and not _is_json(text, spelling)
        if style.is_suspect and not style.unescapes and text[:1].isspace() and _is_json(text.lstrip(), spelling):
            raise JsonError(
                f"is {shown(text)}, which an export means as a string; pass --unescape for that, or delete the space"
            )
        return json_form.plain_from_json(shape, text) if is_string else read(text)
    if not _is_json(text, spelling):
        return read(text)
    if style.unescapes or _present(shape).classes not in ((str,), (bytes,)):
        return _from_json_text(shape, text)
    if style.is_suspect:
        raise JsonError(
            f"is {shown(text)}, which an export means as JSON; pass --unescape for that, or else --verbatim"
        )
    return read(text)


def _from_json_text(shape: Shape, text: str) -> Any:
    return json_form.from_text(shape, text, convert=json_form.plain_from_json)


def _text_reader(shape: Shape, style: CellStyle) -> Callable[[str], Any]:
    """Return the function that reads a cell which is not None."""
    cls = shape.classes[0] if shape.classes and not isinstance(shape, Choice) else None
    form, convert = form_of(shape), partial(json_form.plain_from_json, shape)
    if cls is str:
        return str
    if cls is int:
        return _integer
    if cls is bytes:
        return lambda text: convert(f"0x{text[2:]}" if not style.unescapes and text.startswith("\\x") else text)
    if cls in (float, Decimal):
        return lambda text: convert(_number(text.strip(), style.decimal_mark))
    if cls is bool:
        return lambda text: convert(_BOOLEANS.get(text.strip().lower(), text))
    if cls in (datetime, time):
        return lambda text: convert(_iso_time(text.strip()))
    if cls is timedelta:
        return lambda text: _duration(shape, text.strip(), style.decimal_mark)
    if isinstance(shape, Items):
        return partial(_items, shape, cell_reader(shape.parts[0], CellStyle(is_null_explicit=True)))
    if (form.usual_types | form.rare_types) - {"null"} == {"string"}:
        return convert if isinstance(shape, Choice) else lambda text: convert(text.strip())
    return partial(_from_json_text, shape)


def _integer(text: str) -> Any:
    if _INTEGER.fullmatch(text := text.strip()):
        return INT.unstructure(int(text))
    if text.startswith(("0x", "-0x")):
        return json_form.plain_from_json(INT, text)
    advice = "; write all its digits, without a point, a separator or an exponent" if text[-1:].isdigit() else ""
    raise JsonError(f"must be an integer, not {shown(text)}{advice}")


def _number(text: str, decimal_mark: str) -> Any:
    """Return a number as a ``Decimal``. One that is not finite is returned as text."""
    has_other_mark = ("," if decimal_mark == "." else ".") in text
    if not has_other_mark and _NUMBER.fullmatch(with_point := text.replace(decimal_mark, ".")):
        return Decimal(with_point)
    if text.lower() in _NOT_FINITE or re.fullmatch("-?(Infinity|s?NaN[0-9]*)", text):
        return _NOT_FINITE.get(text.lower(), text)
    advice = ""
    if decimal_mark == "." and _NUMBER.fullmatch(text.replace(",", ".")):
        advice = "; if the comma is the decimal mark, pass --decimal-mark ,"
    elif _GROUPED.search(text):
        advice = "; write it without thousands separators"
    raise JsonError(f"must be a number such as 1234{decimal_mark}5, not {shown(text)}{advice}")


def _may_be_fraction(shape: Shape) -> bool:
    """Return whether a shape is a union or ``Any`` in which ``1.5`` is a number. In ``Decimal | str`` it is text."""
    if not isinstance(shape, (Union, Dynamic)):
        return False
    classes = {cls for part in shape.parts for cls in part.classes}
    return "number" in form_of(shape).usual_types or (Decimal in classes and str not in classes)


def _with_decimal_comma(read: Callable[[str], Any], text: str) -> Any:
    """Read a cell that may be a number with a decimal comma. A number with a point is refused."""
    with_point = text.strip().replace(",", ".")
    return read(str(_number(text.strip(), ",")) if "." in with_point and _NUMBER.fullmatch(with_point) else text)


def _iso_time(text: str) -> str:
    """Convert a time as SQL writes it, such as ``2030-01-31 09:30:00+01``, to ISO 8601. Other text is unchanged."""
    if not (found := _TIME.fullmatch(text)):
        return text
    day, hour, rest, utc, offset_hours, offset_rest = found.groups()
    offset = "Z" if utc else f"{offset_hours}:{offset_rest or '00'}" if offset_hours else ""
    return f"{f'{day}T' if day else ''}{hour:0>2}{rest}{offset}"


def _duration(shape: Shape, text: str, decimal_mark: str) -> Any:
    """Read a number of seconds, or an SQL interval such as ``2 days 01:30:00``."""
    if text and (found := _INTERVAL.fullmatch(text)):
        days, sign, hours, minutes, seconds = found.groups("0")
        clock_s = int(hours) * 3600 + int(minutes) * 60 + Decimal(seconds)
        return json_form.plain_from_json(shape, int(days) * 86_400 + (-clock_s if sign == "-" else clock_s))
    if not _NUMBER.fullmatch(text.replace(decimal_mark, ".")):
        raise unfit('a number of seconds, or a duration such as "2 days 01:30:00"', text)
    total_s = _number(text, decimal_mark)
    is_long = total_s.adjusted() >= 9 and total_s.as_tuple().exponent == -6
    return json_form.plain_from_json(shape, str(total_s) if is_long else total_s)


def _items(shape: Shape, read_item: CellReader, text: str) -> Any:
    """Read a JSON array, or a PostgreSQL array of one dimension, such as ``{tea,"green tea",NULL}``."""
    if not (text.startswith("{") and text.endswith("}")):
        return _from_json_text(shape, text)
    items: list[Any] = []
    at = 1
    while at < len(text) - 1:
        if not (found := _ARRAY_ITEM.match(text, at, len(text) - 1)):
            raise unfit("a JSON array, or a PostgreSQL array of one dimension", text)
        at, (quoted, bare) = found.end(), found.groups()
        cell = re.sub(r"(?s)\\(.)", r"\1", quoted) if bare is None else None if bare == "NULL" else bare
        try:
            items.append(form_of(shape.parts[0]).write(read_item(cell)))
        except JsonError as error:
            error.path.insert(0, len(items))
            raise
    return json_form.plain_from_json(shape, items)
