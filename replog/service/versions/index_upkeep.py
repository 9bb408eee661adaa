"""Keeps the stored indexes in step with the leader's code (D4): an online index build that needs no version.

The log has a record of each index, with the fingerprint of its function. Before a leader runs a command, it marks each
index that its code adds, changes or lacks as not ready. Commands maintain such an index, but do not read it
(``table_scan``). Steps between the commands then correct one index after another, and write only what differs:

    the index is    the steps
    changed         go through its entries, and replace each wrong one with its row's entry
    incomplete      do the same, and then go through the rows and add the missing entries
    removed         delete its entries

One pass suffices for a changed index, because each of its rows has an entry. Suppose that ``str`` has stored "Ann", and
``str.lower`` replaces it. A write that keeps the value leaves "Ann" for the steps. Any other adds the new entry.
"""

from collections.abc import Callable, Iterator
from functools import partial
from itertools import islice
from typing import Final

from msgspec.structs import replace

from replog.apply.deploys.versions import IndexRecord, IndexState
from replog.errors import SchemaChanged, error_text
from replog.service.class_members import Layout
from replog.service.context import Frame
from replog.service.schema.index_check import clear_entry_caches
from replog.service.tables.stored_form import StoredIndex

from . import migration
from .index_repair import delete_if_stale
from .migration import KeyRange, StepLimit
from .preparation import row_name

BUILD_KEYS_MAX: Final = 16_384
"""The most rows or entries of one step. On a node, a step also has a time limit."""
_COMPARED_ENTRIES_MAX: Final = 256

type _Entry = tuple[bytes, bytes]


# --- the records ---


def fingerprints(layout: Layout, version: int) -> dict[bytes, str | None]:
    """Return the fingerprint of each index that a write maintains while ``version`` is active, by its prefix."""
    return {index.prefix: index.fingerprint for index in layout.indexes_at(version)}


def records(frame: Frame, wrong: tuple[str, ...], prepared_from: int) -> tuple[IndexRecord, ...]:
    """Return the records under which the code of ``frame`` may write.

    Args:
        wrong: The names of the indexes that do not match their rows.
        prepared_from: The version that the one in force has just replaced, or the one in force. The preparation has
            built or checked the indexes that differ between the two.
    """
    logged = frame.state.versions.indexes
    before = {one.prefix: one for one in (_unlogged_records(frame) if logged is None else logged)}
    prepared = {StoredIndex(one).prefix for one in frame.layout.rebuilt_indexes(prepared_from, frame.version)}
    after = {prefix: replace(one, state=IndexState.REMOVED) for prefix, one in before.items() if _has(frame, prefix)}
    for index in frame.layout.indexes_at(frame.version):
        is_empty = not (_has(frame, index.table.prefix) or _has(frame, index.prefix))
        if index.name in wrong:
            state = IndexState.INCOMPLETE
        elif is_empty or index.prefix in prepared:
            state = IndexState.READY
        else:
            state = _state_after(frame, before.get(index.prefix), index)
        after[index.prefix] = _record(index, state)
    return tuple(after[prefix] for prefix in sorted(after))


def _state_after(frame: Frame, before: IndexRecord | None, index: StoredIndex) -> IndexState:
    """Return the state of an index once this code maintains it."""
    if before is None or before.state is IndexState.REMOVED:  # commands have not maintained it
        return IndexState.INCOMPLETE
    if (before.function, before.has_items) == (index.fingerprint, index.has_items):
        return before.state
    versions = frame.state.versions
    may_lack_entries = before.has_items or index.has_items or versions.oldest_machine < versions.newest_machine
    return IndexState.INCOMPLETE if may_lack_entries else max(before.state, IndexState.CHANGED)


def _unlogged_records(frame: Frame) -> Iterator[IndexRecord]:
    """Yield the records of the entries that an earlier release has written. It had no index over items."""
    for table in frame.layout.stored_tables.values():
        shared = table.prefix[:-1] + b"#"
        start = None
        while entry := frame.state.first_row(shared, start, None):
            name = entry[0].partition(b"/")[0]
            yield IndexRecord(name + b"/", name.decode(errors="replace"), None, False, IndexState.REMOVED)
            start = name + b"0"  # the character after "/"
    for index in frame.layout.indexes_at(frame.version):
        if not index.has_items and _has(frame, index.prefix):  # the leader has compared its first rows
            yield _record(index, IndexState.READY)


def _record(index: StoredIndex, state: IndexState) -> IndexRecord:
    return IndexRecord(index.prefix, index.name, index.fingerprint, index.has_items, state)


def _has(frame: Frame, prefix: bytes) -> bool:
    return frame.state.first_row(prefix, None, None) is not None


# --- the steps ---


def build_step(frame: Frame, cursor: bytes, has_run_last_step: bool, is_late: Callable[[], bool]) -> bytes | None:
    """Do some work for the first index that is not ready. Return the next cursor, or None if that index is done.

    Raises:
        SchemaChanged: The index function fails for a row.
    """
    if not (cursor and has_run_last_step):
        clear_entry_caches(frame.layout)
    ranges = _ranges(frame, frame.state.versions.unready_indexes[0])
    return migration.checked_step(frame, ranges, cursor, StepLimit(BUILD_KEYS_MAX, is_late))


def _ranges(frame: Frame, record: IndexRecord) -> list[KeyRange]:
    if record.state is IndexState.REMOVED:
        return migration.cleanups(frame, [record.prefix])
    index = next(one for one in frame.layout.indexes_at(frame.version) if one.prefix == record.prefix)
    if index.has_items:
        ranges = [KeyRange(index.prefix, partial(delete_if_stale, frame, index))]
    else:
        ranges = [
            KeyRange(index.prefix, partial(_correct_entry, frame, index), select=partial(_suspects, frame, index))
        ]
    if record.state is IndexState.INCOMPLETE:
        ranges.append(KeyRange(index.table.prefix, partial(_add_entries, frame, index)))
    return ranges


def _suspects(frame: Frame, index: StoredIndex, entries: Iterator[_Entry]) -> Iterator[tuple[int, _Entry]]:
    """Compare entries with their rows in batches. Yield those that may differ, and each batch's last, with numbers.

    The batches begin small, so that a slow function does not overrun the time of a step by much.
    """
    done = 0
    while batch := list(islice(entries, min(done + 1, _COMPARED_ENTRIES_MAX))):
        try:
            computed = index.entries_of_rows(frame, [key for _, key in batch])
        except Exception:  # a row is gone, or ``_correct_entry`` names it
            computed = [b""] * len(batch)
        computed[-1] = b""
        yield from ((done + at, one) for at, one in enumerate(batch) if one[0] != computed[at])
        done += len(batch)


def _correct_entry(frame: Frame, index: StoredIndex, entry: bytes, key: bytes) -> None:
    stored_key = index.table.prefix + key
    data = frame.state.get(stored_key)
    wanted = [] if data is None else _entries(frame, index, stored_key, data)
    if entry not in wanted:
        frame.state.delete(entry)
        for other in wanted:
            frame.state.put(other, key)


def _add_entries(frame: Frame, index: StoredIndex, stored_key: bytes, data: bytes) -> None:
    for entry in _entries(frame, index, stored_key, data):
        if frame.state.get(entry) is None:
            frame.state.put(entry, stored_key[len(index.table.prefix) :])


def _entries(frame: Frame, index: StoredIndex, stored_key: bytes, data: bytes) -> list[bytes]:
    key = stored_key[len(index.table.prefix) :]
    try:
        return index.entries(key, frame.layout.stored_tables[index.table.name].decode_row(data))
    except MemoryError, RecursionError:
        raise
    except Exception as error:
        raise SchemaChanged(
            f"the function of the index {index.name} fails for {row_name(stored_key)} with "
            f"{error_text(error, 200).decode()}; change or delete that row, or deploy a corrected function"
        ) from error
