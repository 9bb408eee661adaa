"""Checks what watchers received against the writes of a replay of the log.

The replay's writes are taken from its store, so this checker shares no code with the change history that it checks.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from replog.apply import row_errors
from replog.storage.state.memory_store import MemoryStateStore
from replog.wire.watch_messages import WatchChanges

from .violations import Violation

type Write = tuple[bytes, bytes | None]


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
        self.pending: list[Write] = []
        """The writes since the last finished slot."""
        self.row_errors_read = 0
        """How often a query has read the error of a row, which may differ between replicas."""

    def get_record(self, key: bytes) -> bytes | None:
        self.row_errors_read += key.startswith(row_errors.PREFIX)
        return super().get_record(key)

    def write(self, changes: Mapping[bytes, bytes | None]) -> None:
        self.pending += changes.items()
        super().write(changes)

    def end_slot(self, digest: bytes) -> None:
        self.digests.append(digest)
        self.slots.append(self.pending)
        self.pending = []


def check_watches(records: Iterable[WatchRecord], replay: WriteRecorder) -> Iterator[Violation]:
    """Yield the first violation of each watcher."""
    for record in records:
        if problem := _first_problem(record, replay):
            yield Violation("watch", f"the watcher of {record.prefixes!r} {problem:.600}")


def _writes(record: WatchRecord, replay: WriteRecorder, after: int, through: int) -> list[Write]:
    """Return the writes to the watched keys in the slots above ``after``, up to and including ``through``."""
    slots = replay.slots[after + 1 : through + 1]
    return [write for slot in slots for write in slot if write[0].startswith(record.prefixes)]


def _is_copy_current(record: WatchRecord, replay: WriteRecorder, position: int, slot: int) -> bool:
    """Return whether a complete copy of the watched keys at slot ``position`` is still right at ``slot``."""
    return 0 <= position <= slot < len(replay.slots) and not _writes(record, replay, position, slot)


def _changes_problem(record: WatchRecord, replay: WriteRecorder, position: int, batch: WatchChanges) -> str:
    """Describe how ``batch`` differs from the writes after slot ``position``, or return ""."""
    expected = _writes(record, replay, position, batch.slot)
    if batch.changes != expected or not expected or not batch.is_complete:
        return f"received {batch.changes} for slots {position + 1} to {batch.slot}, which wrote {expected}"
    return ""


def _snapshot_problem(record: WatchRecord, replay: WriteRecorder, rows: list[Write], batch: WatchChanges) -> str:
    """Describe how ``rows``, a snapshot's pages up to ``batch``, differ from the state, or return ""."""
    last_writes = dict(_writes(record, replay, 0, batch.slot))
    state = sorted((key, value) for key, value in last_writes.items() if value is not None)
    expected = state if batch.is_complete else state[: len(rows)]
    if rows != expected:
        return f"received the snapshot {rows} at slot {batch.slot}, where the state is {state}"
    return ""


def _first_problem(record: WatchRecord, replay: WriteRecorder) -> str:
    """Describe the first thing that a watcher received and that the log contradicts, or return ""."""
    last_slot = len(replay.slots) - 1
    position = -1  # the slot of the watcher's copy, or -1 if it has no valid copy
    rows: list[Write] | None = None  # of an incomplete snapshot
    for event in record.received:
        if isinstance(event, Current):
            is_current = rows is None and _is_copy_current(record, replay, position, event.slot)
            if not is_current:
                return f"reported slot {event.slot}, but its copy at slot {position} is incomplete or out of date"
            continue
        batch, floor = event
        if batch.slot > last_slot:
            return f"received slot {batch.slot}, which is not in the log"
        if not replay.digests[batch.slot].startswith(batch.digest):
            return f"received slot {batch.slot} with a digest that the log does not have"
        if batch.is_reset:
            if batch.slot < max(position, floor):
                return f"received a snapshot at slot {batch.slot}, although slot {max(position, floor)} had been seen"
            rows = []
        elif position < 0 or (rows is not None and batch.slot != position):
            return f"received changes at slot {batch.slot} without a complete snapshot"
        if rows is None:
            problem = _changes_problem(record, replay, position, batch)
        else:
            rows += batch.changes
            problem = _snapshot_problem(record, replay, rows, batch)
        if problem:
            return problem
        if batch.is_complete:
            rows = None
        position = batch.slot
    return ""
