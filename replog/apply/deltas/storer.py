"""Stores the delta of a chosen batch. A follower, a restart and a restore do this in place of running it (L2)."""

from collections.abc import Iterator
from itertools import batched, chain
from operator import add
from typing import Final

from replog.apply.change_feed import Write
from replog.apply.execution.command_loop import CommandLoop
from replog.apply.execution.time_slice import TimeSlice
from replog.apply.sessions.session_handler import SessionHandler
from replog.apply.sessions.session_table import SessionTable
from replog.apply.timers.timer_table import TimerTable
from replog.paxos.ballot import Slot
from replog.storage.state.interface import StateStore

from .delta import Counts, Delta

_WRITES_PER_STEP: Final = 4096
"""How many writes are stored between two checks of the clock."""


def size_of_writes(writes: list[Write]) -> int:
    """Return the bytes in the keys and values."""
    return sum(map(len, filter(None, chain.from_iterable(writes))))


class DeltaStorer:
    """Writes deltas to the store, and keeps the tables in memory up to date.

    Attributes:
        counts: What the stored batches had done on their leaders.
    """

    def __init__(
        self,
        store: StateStore,
        loop: CommandLoop,
        timers: TimerTable,
        sessions: SessionTable,
        session_handler: SessionHandler,
        time_slice: TimeSlice,
    ) -> None:
        self._store = store
        self._snapshots = loop.snapshots
        self._idempotency = loop.idempotency
        self._timers = timers
        self._sessions = sessions
        self._session_handler = session_handler
        self._time_slice = time_slice
        self.counts = Counts()

    def store(self, delta: Delta, slot: Slot, time_ms: int) -> Iterator[bool]:
        """Store the delta of ``slot``. This generator yields True when the time slice has ended."""
        store = self._store
        for number, writes in enumerate(batched(delta.writes, _WRITES_PER_STEP, strict=False)):
            if number and self._time_slice.is_time_over():
                yield True
            changes = dict(writes)
            self._snapshots.before_write(changes)
            store.write(changes)
        self._snapshots.before_write_records(delta.records)
        store.write_records(delta.records)
        self._timers.follow(delta.records)
        self._idempotency.follow(delta.records)
        self._sessions.store_changes(delta.closed_sessions, delta.sessions, slot, time_ms)
        if delta.settings is not None:
            self._session_handler.adopt(delta.settings)
        self.counts = Counts(*map(add, self.counts, delta.counts, strict=True))
