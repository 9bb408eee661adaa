"""Converts the text of a scan's options to a range of stored keys, in a table or in one of its indexes."""

import enum
from collections.abc import Callable, Sequence
from contextlib import suppress
from decimal import Decimal
from functools import partial
from itertools import islice
from typing import Any, Final, NamedTuple

import msgspec

from replog.errors import ConfigError
from replog.service.calls.rejections import shape_of
from replog.service.context import Frame
from replog.service.tables import pages
from replog.service.tables.index import Index
from replog.service.tables.range_bounds import without_empty
from replog.service.tables.table import Table
from replog.service.tools.json import json_form
from replog.service.values import keys
from replog.service.values.value_codecs import ANY, BYTES, SCALARS, STR, Fixed, Items, Nullable, Shape

_SAMPLED_ROWS: Final = 20
"""An index does not declare the type of its values. It is inferred from this many rows at each end."""


class RowFilter(msgspec.Struct, frozen=True, kw_only=True):
    """Which rows of a table to read. Keys and values are text, as on the command line.

    Attributes:
        index: The index whose values the other fields refer to, and whose order the rows have. By default, the key.
        value: Only rows with this key or indexed value.
        prefix: Only those that start with this string, these bytes, or the items of this tuple.
        start, stop: The inclusive lower and the exclusive upper bound.
    """

    index: str | None = None
    value: str | None = None
    prefix: str | None = None
    start: str | None = None
    stop: str | None = None
    is_reverse: bool = False


class KeyRange(NamedTuple):
    """The stored keys that have ``prefix`` and lie within the bounds."""

    prefix: bytes
    start: bytes | None
    stop: bytes | None

    def after(self, cursor: bytes | None, *, is_reverse: bool) -> KeyRange:
        """Return what is left of the range once a scan has passed the key ``cursor``."""
        if cursor is None:
            return self
        return KeyRange(*pages.after_cursor(self, cursor, is_reverse))


def stored_prefix(frame: Frame, table: Table[Any, Any], wanted: RowFilter) -> bytes:
    """Return the start of the stored keys that a filter without an index or bounds selects."""
    [(prefix, _, _)], _ = select_keys(frame, table, None, wanted)
    return prefix


def select_keys(
    frame: Frame, table: Table[Any, Any], index: Index[Any, Any, Any] | None, wanted: RowFilter
) -> tuple[list[pages.KeyRange], bool]:
    """Return the keys of the rows or the entries of ``index`` that ``wanted`` selects, and whether entries are whole.

    Raises:
        ConfigError, JsonError: An option does not fit the type of the keys or indexed values.
    """
    source = table if index is None else index
    base = source._prefix
    if wanted.value is not None and wanted.prefix is not None:
        raise ConfigError("give a value or a prefix, not both")
    if (wanted.value, wanted.prefix, wanted.start, wanted.stop) == (None,) * 4:
        return [(base, None, None)], False
    shape = table._codec.key if index is None else _indexed_shape(frame, table, index)
    value = shared = b""
    if wanted.value is not None:
        value = _encoded(keys.encode, json_form.from_text(shape, wanted.value, "value"), "value")
    if wanted.prefix is not None:
        shared = _prefix(shape, wanted.prefix)
    encode_bound = partial(source._encode_bound, comparable=set())
    lower, start = _bound(shape, wanted.start, "start", encode_bound)
    upper, stop = _bound(shape, wanted.stop, "stop", encode_bound)
    if index is None:
        selected, is_whole = pages.with_prefix(base, shared + value, start, stop), False
    else:
        selected, is_whole = index._entry_range(shared, value, start, stop)
    return without_empty(base, selected, lower, upper, is_index=index is not None), is_whole


def _bound(shape: Shape, text: str | None, subject: str, encode: Callable[[Any], bytes]) -> tuple[Any, bytes | None]:
    """Return the value of a bound and its encoding. Both are None if the bound is not given."""
    if text is None:
        return None, None
    value = _leading(shape, text, subject)
    return value, _encoded(encode, value, subject)


def _encoded(encode: Callable[[Any], bytes], value: Any, subject: str) -> bytes:
    try:
        return encode(value)
    except (TypeError, ValueError) as error:
        raise ConfigError(f"{subject} is invalid: {error}") from None


def _is_tuple(shape: Shape) -> bool:
    return any(issubclass(cls, tuple) for cls in shape.present.classes)


def _prefix(shape: Shape, text: str) -> bytes:
    shape = shape.present
    if shape is ANY:  # the index has no value that the prefix could match
        shape = STR
    if not (_is_tuple(shape) or shape.classes in (STR.classes, BYTES.classes)):
        raise ConfigError(f"a prefix needs strings, bytes or tuples, and these are {shape.name}; use start and stop")
    return keys.encode_prefix(_leading(shape if _is_tuple(shape) else SCALARS[shape.classes[0]], text, "prefix"))


def _leading(shape: Shape, text: str, subject: str) -> Any:
    """Parse a bound of a scan.

    If the keys are tuples, the bound may have only their first items. For example, ``["ann", 3]``, ``["ann"]`` and
    ``ann`` are all bounds for ``tuple[str, int]``.
    """
    if not _is_tuple(shape) or text.lstrip().startswith("{"):
        return json_form.from_text(shape, text, subject)
    shape = shape.present
    if not text.lstrip().startswith("["):
        return tuple(json_form.from_text(part, text, subject) for part in shape.parts[:1])
    items = json_form.loads(text, subject, is_exact=True)
    parts = list(shape.parts) * (len(items) if isinstance(shape, Items) else 1)
    if len(items) > len(parts):
        raise ConfigError(f"{subject} has {len(items)} items, and {shape.name} has only {len(parts)}")
    return tuple(json_form.from_json(parts[at], item, f"{subject}[{at}]") for at, item in enumerate(items))


def _indexed_shape(frame: Frame, table: Table[Any, Any], index: Index[Any, Any, Any]) -> Shape:
    values: list[Any] = []
    for is_reverse in (False, True):
        for key in islice(index._keys(frame, index._prefix, reverse=is_reverse), _SAMPLED_ROWS):
            with suppress(Exception):  # the scan reports a row that cannot be decoded
                values += index._values(key, table._decode_row(frame.state.get(table._prefix + key, b""))).values()
    return _common_shape(values)


def _parsed_class(value: Any) -> type:
    """Return the class to parse text as, in order to find an indexed value like this one."""
    if type(value) in (int, float):
        return Decimal
    return tuple if isinstance(value, tuple) else type(value)


def _common_shape(values: Sequence[Any]) -> Shape:
    """Return a codec that parses text to values of the same type as these.

    Any number is parsed as a ``Decimal``. An index stores equal numbers alike, so that also finds ints and floats.
    """
    present = [value for value in values if value is not None]
    kinds = {_parsed_class(one) for one in present}
    if len(kinds) != 1:
        return ANY
    cls: Any = kinds.pop()
    if cls is not tuple:
        shape = shape_of(cls) if issubclass(cls, enum.Enum) else SCALARS.get(cls, ANY)
    elif len(set(map(len, present))) == 1:
        shape = Fixed([_common_shape(column) for column in zip(*present, strict=True)])
    else:
        shape = Items(tuple, _common_shape([*value for value in present]), tuple)
    has_none = len(present) < len(values)
    return Nullable(shape) if has_none and shape is not ANY else shape
