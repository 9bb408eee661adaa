"""Finds an ``up``, ``down`` or index function whose result does not depend only on its row.

Each replica converts a row by itself, and does so at each read until the migration has stored it. A random id or the
present time would therefore make the replicas diverge after the point of no return.

Each row is converted twice, which finds counters and compiled sources of randomness. The first conversion runs under
the nondeterminism detector, which also finds a source that changes slowly, such as ``date.today()``.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import PurePath
from types import BuiltinFunctionType
from typing import Any, Final, TypeVar
from weakref import WeakKeyDictionary

import msgspec

from replog.determinism.detector import Detector
from replog.determinism.sources import Kind, built_in_source
from replog.service.class_members import Layout
from replog.service.tables.stored_form import StoredTable
from replog.service.values.record_codecs import Record
from replog.service.values.value_codecs import Mismatch, pack

from .preparation import ConvertedRow, Preparation

_T = TypeVar("_T")
_FOUND: Final[WeakKeyDictionary[Layout, dict[int, str]]] = WeakKeyDictionary()
"""The detector's finding for each class and old version. A function that caches the time would pass a second trial."""
_RULE: Final = (
    "The replicas would store different data, so up=, down= and index functions must depend only on their row. Derive "
    "an id from the row, as in uuid5(NAMESPACE_OID, old.email). Take a time from the row, or write a constant such as "
    "datetime(2030, 1, 1, tzinfo=UTC)"
)


class FaultyConversion(Exception):
    """The new version's code is at fault, and no repair of a row would help. The trial ends at once."""


class PurityCheck:
    """Converts rows for a trial, while version ``old`` is active."""

    def __init__(self, layout: Layout, preparation: Preparation, old: int) -> None:
        self._found = _FOUND.setdefault(layout, {})
        self._preparation, self._old, self._detector = preparation, old, Detector(None)

    def watched(self, function: Callable[..., _T], *arguments: Any) -> _T:
        """Call a function, and raise ``FaultyConversion`` if it has made a nondeterministic call."""
        try:
            return self._detector.run(function, *arguments)
        finally:
            for site, _ in self._detector.take():
                # A sleep changes no result, and a named time zone has the same rules on every host.
                if site.kind is not Kind.SLEEP and site.action != "calls ZoneInfo()":
                    self._found.setdefault(self._old, f"{site.place} {site.action} in a conversion. {_RULE}")
            if self._old in self._found:
                raise FaultyConversion(self._found[self._old])

    def convert(
        self, table: StoredTable, stored_key: bytes, data: bytes, is_repeatable: Callable[[], bool]
    ) -> tuple[ConvertedRow, bytes | None]:
        """Convert a row like ``Preparation.convert``, and back if it has a ``down``. Raises ``FaultyConversion``.

        Args:
            is_repeatable: Returns whether the tables that the conversion has read are still the same.
        """
        pending = [one for one in table.migrations if one.to > self._old]
        if pending:
            first, undone = self.watched(self._up_and_down, table, stored_key, data)
        else:  # the row is not stored again, so its class may read the clock to validate it
            row = table.decode_row(data)
            first, undone = self.watched(self._preparation.convert_decoded, table.name, stored_key, data, row), None
        second, undone_again = self._up_and_down(table, stored_key, data)
        if (first.data, first.entries, undone) == (second.data, second.entries, undone_again) or not is_repeatable():
            return first, undone
        functions: list[Any]
        if first.data != second.data:
            what, functions = f"up= of the table {table.name}", [one.up for one in pending]
        elif undone != undone_again:
            what, functions = f"down= of the table {table.name}", [one.down for one in pending]
        else:
            entries = zip(self._preparation.indexes_of(table.name), first.entries, second.entries, strict=True)
            index = next(index for index, one, other in entries if one != other)
            what, functions = f"the index {index.name}", [index.value_of]
        places = " or ".join(map(_place, functions))
        raise FaultyConversion(f"{what} ({places}) gives two different results for one row. {_RULE}")

    def places(self, table: StoredTable) -> str:
        """Return where the functions that convert and index a table's rows are defined, or "" if it has none."""
        functions = [function for one in table.migrations if one.to > self._old for function in (one.up, one.down)]
        functions += [index.value_of for index in self._preparation.indexes_of(table.name)]
        return " or ".join(dict.fromkeys(_place(function) for function in functions if function is not None))

    def check_defaults(self, table: StoredTable, example: bytes, converted: ConvertedRow) -> None:
        """Raise ``FaultyConversion`` if a made-up row has got a value such as today's date from a field's default."""
        for record in table.newest_row_shape.walk() if converted.data else ():
            for what, encoded in _compiled_defaults(record) if isinstance(record, Record) else ():
                if encoded in (converted.data or b"") and encoded not in example:
                    raise FaultyConversion(f"up= of the table {table.name} ({self.places(table)}) {what}. {_RULE}")

    def _up_and_down(self, table: StoredTable, stored_key: bytes, data: bytes) -> tuple[ConvertedRow, bytes | None]:
        converted, migrations = self._preparation.convert(table.name, stored_key, data), table.migrations
        if not migrations or migrations[-1].to <= self._old or migrations[-1].down is None:
            return converted, None
        try:
            return converted, table.encode_row(converted.row, self._old)
        except MemoryError:
            raise
        except Exception:  # ``down`` may refuse a row, which only the callers of the old version notice
            return converted, None


def _compiled_defaults(record: Record) -> Iterator[tuple[str, bytes]]:
    """Yield a text and the encoded field for each nondeterministic default that msgspec hides from the detector."""
    cls, shapes = record.classes[0], {field.name: field.shape for field in record.fields}
    caller: Any = inspect.currentframe()
    with suppress(NameError, Mismatch):  # an annotation is a local name, or a default does not fit its field
        for field in msgspec.structs.fields(cls) if issubclass(cls, msgspec.Struct) else ():
            factory = field.default_factory
            if isinstance(factory, BuiltinFunctionType) and (source := built_in_source(factory, caller)):
                what = f"leaves {record.name}.{field.name} to its default, which calls {source.name}()"
                yield what, pack(field.name) + pack(shapes[field.name].unstructure(factory()))


def _place(function: Any) -> str:
    """Return where a function is defined, such as ``app.py:12``."""
    while isinstance(function, partial):  # a recipe passes the application's function to one of its own
        function = next(filter(callable, function.args), function.func)
    code = getattr(function, "__code__", None)
    return f"{function!r:.80}" if code is None else f"{PurePath(code.co_filename).name}:{code.co_firstlineno}"
