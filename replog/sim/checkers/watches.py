"""Checks what watchers received against the writes of a replay of the log.

The replay's writes are taken from its store, so this checker shares no code with the change history that it checks.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import NamedTuple

from replog.apply import row_errors
from replog.storage.state.memory_store import MemoryStateStore
from replog.wire.watch_messages import WatchChanges

from .violations import Violation

Write = tuple[bytes, bytes | None]


class Received(NamedTuple):
    """A batch that a watcher took, and the highest slot that any client had seen when the watch was created."""

    batch: WatchChanges
    floor: int


class Current(NamedTuple):
    """A value of ``Watch.slot``, which claims that the batches so far make the copy current at that slot."""

    slot: int


class WatchRecord(NamedTuple):
    """The batches that one watcher applied to its copy and its watch's slots, in order and across restarts."""

    prefixes: tuple[bytes, ...]
    received: list[Received | Current]


class WriteRecorder(MemoryStateStore):
    """A state store that records the writes of each slot. Call ``end_slot`` after each one."""

    def __init__(self) -> None:
        super().__init__()
        self.slots: list[list[Write]] = [[]]
        """The writes of each finished slot, indexed by its number."""
        self.digests = [b""]
        """The state digest after each finished slot."""
        self._current: list[Write] = []
        self.row_errors_read = 0
        """How often a query has read the error of a row, which may differ between replicas."""

    def get_record(self, key: bytes) -> bytes | None:
        self.row_errors_read += key.startswith(row_errors.PREFIX)
        return super().get_record(key)

    def write(self, changes: Mapping[bytes, bytes | None]) -> None:
        self._current += changes.items()
        super().write(changes)

    def end_slot(self, digest: bytes) -> None:
        self.digests.append(digest)
        self.slots.append(self._current)
        self._current = []


def check_watches(
    records: Iterable[WatchRecord], replay: WriteRecorder, may_be_taken_back: Callable[[int], bool]
) -> Iterator[Violation]:
    """Yield the first violation of each watcher.

    Args:
        may_be_taken_back: Whether a deploy made a slot unverifiable. A watcher may have received other results for such
            a slot and the ones after it, but must then get a new snapshot.
    """
    for record in records:
        if problem := _first_problem(record, replay, may_be_taken_back):
            yield Violation("watch", f"the watcher of {record.prefixes!r} {problem:.600}")


def _first_problem(record: WatchRecord, replay: WriteRecorder, may_be_taken_back: Callable[[int], bool]) -> str:
    slots = replay.slots

    def writes(after: int, through: int) -> list[Write]:
        return [
            write for slot in slots[after + 1 : through + 1] for write in slot if write[0].startswith(record.prefixes)
        ]

    position = -1
    rows: list[Write] | None = None  # of an incomplete snapshot
    for event in record.received:
        if isinstance(event, Current):
            is_current = rows is None and 0 <= position <= event.slot < len(slots) and not writes(position, event.slot)
            if not (is_current or any(map(may_be_taken_back, range(1, min(event.slot + 1, len(slots)))))):
                return f"reported slot {event.slot}, but its copy at slot {position} is incomplete or out of date"
            continue
        batch, floor = event
        if batch.slot >= len(slots):
            return f"received slot {batch.slot}, which is not in the log"
        if not replay.digests[batch.slot].startswith(batch.digest):
            if not any(map(may_be_taken_back, range(1, batch.slot + 1))):
                return f"received slot {batch.slot} with a digest that the log does not have"
            position = -1
            continue
        if batch.is_reset:
            if batch.slot < max(position, floor):
                return f"received a snapshot at slot {batch.slot}, although slot {max(position, floor)} had been seen"
            rows = []
        elif position < 0 or (rows is not None and batch.slot != position):
            return f"received changes at slot {batch.slot} without a complete snapshot"
        if rows is None:
            expected = writes(position, batch.slot)
            if batch.changes != expected or not expected or not batch.is_complete:
                return f"received {batch.changes} for slots {position + 1} to {batch.slot}, which wrote {expected}"
        else:
            rows += batch.changes
            state = sorted(row for row in dict(writes(0, batch.slot)).items() if row[1] is not None)
            if rows != (state if batch.is_complete else state[: len(rows)]):
                return f"received the snapshot {rows} at slot {batch.slot}, where the state is {state}"
            rows = None if batch.is_complete else rows
        position = batch.slot
    return ""
