"""Judges a conversion that reads a table, such as an ``up`` that merges an address into a user.

Such a conversion sees that table as it is each time. That is harmless for a row, which is stored once. But the row's
index entries are computed earlier, in the preparation, and would not follow a change of the other table.

No declaration says which values reach an index. So the trial converts the row again while the tables seem to be empty,
or to hold other values, and refuses the version if an entry differs, or a field that an index function names. A
dependence that these probes miss shows when the nodes compare their indexes after the migration (``index_repair``).

The probes run ``up`` as many as 22 times for one row, and the leader sends no heartbeat meanwhile. They can miss the
index if ``up``, or a helper of the index function, only tests for one special value, as in ``city == "Paris"``. They
also give up on a run that exceeds ``apply.checks.line_budget``.
"""

from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Any, Final

from replog.apply.checks.line_budget import BudgetExceeded, run_with_line_budget
from replog.apply.execution.state_access import Reader
from replog.errors import StorageError, Unavailable
from replog.service.class_members import Layout
from replog.service.context import Frame, entered
from replog.service.schema.index_check import bytecode_of
from replog.service.tables.index_functions import names_used_by
from replog.service.tables.stored_form import StoredIndex, StoredTable
from replog.service.values.value_codecs import pack, unpack

from .observed_state import Change, ObservedState, hidden, name_of
from .preparation import ConvertedRow, Preparation
from .purity_check import FaultyConversion

NOT_THE_ROWS_FAULT: Final = (MemoryError, StorageError, Unavailable)
"""The exceptions in a conversion that say nothing about the row or the code."""
_PROBES_MAX: Final = 16
"""How many altered forms of the rows that it has read a conversion is tried with."""


class TableReads:
    """Checks the conversions from version ``old`` to ``new`` that have read a table.

    Attributes:
        warnings: A message for each table whose conversion has done so.
    """

    def __init__(self, layout: Layout, preparation: Preparation, old: int, new: int) -> None:
        self._layout = layout.at(new)
        self._preparation = preparation
        self._new = new
        dropped = layout.at(old).tables.keys() - self._layout.tables.keys()
        self._converted = layout.converted_tables(old, new)
        before = _index_functions(layout, old)
        after = _index_functions(layout, new)
        self._changing_indexes = {
            name
            for name in before | after
            if (table := name.partition("#")[0]) not in dropped
            and (table in self._converted or before.get(name) != after.get(name))
        }
        self._endless: set[tuple[str, int]] = set()
        """The table and number of each probe that has exceeded its budget. Later rows skip it."""
        self.warnings: dict[str, str] = {}

    def check(
        self, state: Reader, table: StoredTable, row: tuple[bytes, bytes], shown: ConvertedRow, read: set[str]
    ) -> None:
        """Raise ``FaultyConversion`` unless the migration can store ``shown``, which was computed from ``read``."""
        subject = f"the conversion of {table.name} reads"
        names = " and ".join(sorted({name.partition("#")[0] for name in read}))
        if changing := read & self._changing_indexes:
            raise FaultyConversion(
                f"{subject} the index {min(changing).partition('#')[2]}, whose entries this version may change; change "
                "that index or its table in another version"
            )
        if converted := read & self._converted:
            later = self._probe(state, table.name, *row, partial(self._migrated, state))
            if later is None or later.data != shown.data:
                raise FaultyConversion(
                    f"{subject} {min(converted)}, and would have another result once that table is migrated too; read "
                    "it through the new class, or migrate it in a later version"
                )
        warning = (
            f"{subject} {names}. It sees that table as it is at each conversion, so a write there changes the rows "
            "that are not migrated yet"
        )
        if indexes := self._preparation.indexes_of(table.name):
            for other in self._with_other_values(state, table.name, row):
                for index, entry, other_entry in zip(indexes, shown.entries, other.entries, strict=True):
                    if entry != other_entry or _names_changed_field(index, shown, other):
                        raise FaultyConversion(
                            f"the index {index.name} depends on what is read from {names}, so a write there would make "
                            "it wrong; store that value in the row first, and index it in a later version"
                        )
            warning += (
                f". If the index {' or '.join(index.name for index in indexes)} uses what is read, run `replog upgrade "
                "reindex` after the migration"
            )
        self.warnings[table.name] = warning

    def _with_other_values(self, state: Reader, name: str, row: tuple[bytes, bytes]) -> Iterator[ConvertedRow]:
        """Yield what each probe makes of a row, unless the conversion refuses the made-up values or does not end."""
        for number, change in enumerate(_changes(state)):
            if (name, number) not in self._endless:
                try:
                    if converted := run_with_line_budget(self._probe, state, name, *row, change):
                        yield converted
                except BudgetExceeded:
                    self._endless.add((name, number))

    def _probe(self, state: Reader, name: str, stored_key: bytes, data: bytes, change: Change) -> ConvertedRow | None:
        """Convert a row while the tables seem to have other values. Return None if the conversion refuses them."""
        observed: Any = ObservedState(state, change)
        try:
            with entered(Frame(self._layout, observed, self._new, None)):
                return self._preparation.convert(name, stored_key, data)
        except NOT_THE_ROWS_FAULT:
            raise
        except Exception, SystemExit:
            return None

    def _migrated(self, state: Reader, key: bytes, value: bytes | None) -> bytes | None:
        if value is not None and (name := name_of(key)) in self._converted:
            # The trial reports an unusable row when it reaches that row's own table.
            with suppress(Exception), entered(Frame(self._layout, state, self._new, None)):
                return self._layout.stored_tables[name].converted_up_to(value, self._new)
        return value


def _index_functions(layout: Layout, version: int) -> dict[str, object]:
    """Return the bytecode of each index function of a version, by ``table#index``."""
    return {name_of(index.prefix): bytecode_of(index) for index in layout.indexes_at(version)}


def _names_changed_field(index: StoredIndex, one: ConvertedRow, other: ConvertedRow) -> bool:
    """Return whether an index function names a field in which two conversions of a row differ."""
    if one.data is None or other.data is None or one.data == other.data:
        return False
    names = set(names_used_by(index.value_of))
    return _differs_in(names, unpack(one.data)[1], unpack(other.data)[1])


def _differs_in(names: set[str], one: Any, other: Any) -> bool:
    """Return whether two records, as plain data, differ in a value that these field names lead to."""
    if not (isinstance(one, dict) and isinstance(other, dict)):
        return False
    pairs = ((one.get(name), other.get(name)) for name in names)
    return any(
        _differs_in(names, *pair) if dict in map(type, pair) else pack(pair[0]) != pack(pair[1]) for pair in pairs
    )


def _changes(state: Reader) -> Iterator[Change]:
    """Yield the probes: no rows, the first or last row of a table in place of each, and rows with one altered value."""

    def replaced(is_last: bool, key: bytes, value: bytes | None) -> bytes | None:
        name = name_of(key)
        rows = [] if "#" in name else state.first_rows(f"{name}/".encode(), 1, is_reverse=is_last)
        return rows[0][1] if rows else value

    def altered(number: int, key: bytes, value: bytes | None) -> bytes | None:
        if value is not None and "#" not in name_of(key):
            row_version, plain = unpack(value)
            for other in islice(_alterations(plain), number, None):
                used.add(number)
                return pack((row_version, other))
        return value

    used: set[int] = set()
    yield from (hidden, partial(replaced, False), partial(replaced, True))
    for number in range(_PROBES_MAX):
        yield partial(altered, number)
        if number not in used:
            return


def _alterations(plain: Any) -> Iterator[Any]:
    """Yield copies of plain data that each differ in one value."""
    match plain:
        case bool():
            yield not plain
        case int() | float():
            yield from (-plain - 1, plain * 1000 + 1)
        case str():
            yield f"1{plain}1"
        case bytes():
            yield bytes(byte ^ 1 for byte in plain)
        case dict():
            yield from (plain | {name: other} for name, one in plain.items() for other in _alterations(one))
        case list():
            for at, one in enumerate(plain):
                yield from ([*plain[:at], other, *plain[at + 1 :]] for other in _alterations(one))
