"""Collects what a batch changes while the leader runs it, and builds its delta."""

from operator import sub

from replog.apply.batch_runner import BatchRunner
from replog.apply.change_feed import Write
from replog.apply.execution.command_loop import OutcomeMessage, SlotRun
from replog.apply.outcomes import Replies
from replog.apply.sessions.session_table import SessionTable
from replog.paxos.ballot import Slot
from replog.storage.state.write_buffer import Changes

from .delta import Counts, Delta, Origin
from .storer import size_of_writes


class CollectedWrites:
    """A ``SlotSink`` that keeps the writes. Outcomes and notes need no hash, because no other node computes them."""

    def __init__(self) -> None:
        self.writes: list[Write] = []
        self.large_bytes = 0
        self.folded: list[Write] = []
        """The earlier writes, whose size the slot has counted."""

    def add_outcome(self, key: bytes, message: OutcomeMessage) -> None:
        pass

    def note(self, tag: int | str | None, *values: int | bytes) -> None:
        pass

    def fold(self) -> int:
        """Move ``writes`` to ``folded``, and return their size in bytes."""
        size = size_of_writes(self.writes)
        self.folded += self.writes
        self.writes.clear()
        self.large_bytes = 0
        return size


class DeltaBuilder:
    """Observes one batch. Create it before the batch runs with ``run``, and call ``finish`` afterwards.

    Args:
        records: Receives the records that the batch writes.
    """

    def __init__(self, slot: Slot, runner: BatchRunner, sessions: SessionTable, records: Changes) -> None:
        self._runner = runner
        self._sessions = sessions
        self._records = records
        self._counts_before = runner.counts()
        self.collected = CollectedWrites()
        self.run = SlotRun(slot, self.collected, is_ahead=True)
        self._closed: list[int] = []
        sessions.closed = self._closed

    def finish(self, next_timer_ms: int | None) -> Delta:
        """Return the delta. All writes must be folded."""
        run = self.run
        assert not self.collected.writes, run.slot
        self._sessions.closed = None
        return Delta(
            writes=self.collected.folded,
            write_counts=run.write_counts,
            origins=_origins(run),
            fired=run.fired,
            records=self._records,
            closed_sessions=self._closed,
            sessions=self._sessions.changes_in(run.slot),
            settings=run.settings,
            next_timer_ms=next_timer_ms,
            counts=Counts(*map(sub, self._runner.counts(), self._counts_before, strict=True)),
        )


def _origins(run: SlotRun) -> list[Origin]:
    """Return where the clients' commands ran. The cached replies of earlier slots do not count."""
    return [
        Origin(message.session, message.first_sequence, message.first_offset, len(message.replies))
        for _, message, _ in run.outcomes
        if type(message) is Replies and message.slot == run.slot and message.session
    ]
