"""``RunAhead`` runs the batches of one ballot before they are proposed, and computes their deltas (L4).

Everything that such a batch changes belongs to this object: rows, records, sessions, timers, versions, log time and
caches. The ``Applier`` learns of a batch only when the log has chosen it, and then stores its delta as a follower does.
So a leader that loses its slots only forgets this object (L5).

No batch begins while 12 MiB of deltas are unchosen. Their keys also count towards the limit of the write buffer, which
must take them. A batch that logs the code is stored before the next one begins, because the check of the indexes (D4)
reads the stored state.
"""

from collections import deque
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple, cast

from replog.apply.applier import Applier
from replog.apply.counters import LeaderFindings
from replog.apply.deltas import parts
from replog.apply.deltas.builder import DeltaBuilder
from replog.apply.deltas.delta import Delta, compress, encode_delta
from replog.apply.deploys.logged_code import LOGGED_CODE_KEY
from replog.apply.deploys.versions import LOGGED_RESULTS
from replog.apply.execution.command_loop import Outcome, SlotRun
from replog.apply.execution.time_slice import never
from replog.paxos.ballot import Ballot, Slot
from replog.paxos.values import Batch, BatchName
from replog.storage.state.interface import StateStore

from .overlay import Overlay

UNCHOSEN_BYTES_MAX: Final = 12 * 2**20
"""No batch begins while the unchosen deltas are this large. The log's window counts only their compressed size."""


class Proposal(NamedTuple):
    """The values for the slots of a batch that has run, and the submissions that a cut has left out."""

    values: list[bytes]
    rest: list[bytes]


class _Unchosen(NamedTuple):
    """A batch that has run. ``encoded`` is its delta before compression."""

    batch: parts.Joined
    values: list[bytes]
    delta: Delta
    encoded: bytearray
    outcomes: list[Outcome]
    findings: LeaderFindings


class RunAhead:
    """The state after the unchosen batches of ``ballot``. It is valid while ``chosen`` takes no other slot.

    Attributes:
        next_slot: The slot of the running or the next batch.
        awaited_slot: The first own slot that is not known to be chosen.
        unchosen: The finished batches that are not stored yet, oldest first.
        unchosen_keys: How many rows and records they have written.
    """

    def __init__(self, chosen: Applier, ballot: Ballot) -> None:
        assert chosen.has_timeline and chosen.versions.cluster >= LOGGED_RESULTS, ballot  # noqa: PT018
        self._chosen = chosen
        self.ballot = ballot
        self._overlay = Overlay(chosen.executor.store)
        self.executor = chosen.executor.fork(cast("StateStore", self._overlay))
        self._run_slice = self.executor.loop.caches.isolated(self.executor.run)
        self.next_slot = self.awaited_slot = chosen.next_slot
        self._last_batch = chosen.last_batch
        self.unchosen: deque[_Unchosen] = deque()
        self.unchosen_keys = 0
        self._unchosen_bytes = 0
        self._run: SlotRun | None = None
        """The progress of the batch that has begun and is not finished."""

    @property
    def is_full(self) -> bool:
        """Whether the next batch must wait until an earlier one is chosen."""
        return self._unchosen_bytes >= UNCHOSEN_BYTES_MAX

    # --- running ---

    def begin(self, batch: Batch) -> None:
        """Start the batch for ``next_slot``. Call ``run`` to execute it."""
        chosen = self._chosen
        executor = self.executor
        records = self._overlay.begin_batch(self.next_slot, chosen.applied_through)
        executor.sessions.forget_changes()
        builder = DeltaBuilder(self.next_slot, executor.runner, executor.sessions, records)
        if chosen.code.fit.is_due:
            self._overlay.put_record(LOGGED_CODE_KEY, chosen.code.own_record())
        mismatched = executor.loop.state.mismatched_indexes = chosen.upkeep.mismatched_indexes
        if mismatched:
            executor.gate.wrong_indexes = chosen.upkeep.request_rebuilds()
        self._run = builder.run
        executor.begin(self._steps(batch, builder))

    def _steps(self, batch: Batch, builder: DeltaBuilder) -> Iterator[bool]:
        executor = self.executor
        may_fire_timers = not executor.gate.is_raised_by(batch)
        yield from executor.run_batch(batch, builder.run, self._chosen.membership, may_fire_timers=may_fire_timers)
        builder.collected.fold()
        logged = Batch(batch.time_ms, executor.runner.without_secrets(batch.submissions))
        self._add(logged, builder.finish(executor.next_timer_ms), builder.run.outcomes)

    def _add(self, batch: Batch, delta: Delta, outcomes: list[Outcome]) -> None:
        """Encode a finished batch, and keep it until its slots are chosen."""
        name = BatchName(self.next_slot, self.ballot)
        encoded = encode_delta(delta)
        data = compress(encoded, batch.submissions)
        values = parts.split(batch, self.ballot, self._last_batch, data, self._chosen.part_bytes)
        joined = parts.Joined(name, self._last_batch, batch.time_ms, batch.submissions, data, len(values))
        self.unchosen.append(_Unchosen(joined, values, delta, encoded, outcomes, self.executor.take_findings()))
        self._unchosen_bytes += len(encoded)
        self.unchosen_keys += len(delta.writes) + len(delta.records)
        self._last_batch = name
        self.next_slot = Slot(name.slot + len(values))

    @property
    def _running(self) -> SlotRun:
        assert self._run is not None, self.next_slot
        return self._run

    def run(self, is_over: Callable[[], bool]) -> Proposal | None:
        """Continue the batch for one time slice. Return what to propose, or None if it is not finished.

        Raises the same exceptions as ``Applier.run``.
        """
        run = self._running
        if not self._run_slice(is_over):
            self._chosen.counters.apply_yields += 1
            return None
        self._run = None
        return Proposal(self.unchosen[-1].values, run.rest)

    def cut(self) -> None:
        """End the running batch after its next few commands (L6)."""
        self._running.is_cut = True

    def cut_timers(self) -> bool:
        """Fire no further timer in the running batch. Return False if it has had none, or if they were cut before."""
        run = self._running
        if run.are_timers_cut or not run.fired:
            return False
        run.are_timers_cut = True
        return True

    # --- storing ---

    def is_awaited(self, value: bytes) -> bool:
        """Return whether ``value`` is what this object has proposed for ``awaited_slot``."""
        oldest = self.unchosen[0]
        return value == oldest.values[self.awaited_slot - oldest.batch.name.slot]

    def on_chosen(self) -> list[Outcome] | None:
        """Record that the log has chosen the awaited value. After a batch's last part, store it and return its replies.

        Raises the same exceptions as ``Applier.run``.
        """
        oldest = self.unchosen[0]
        self.awaited_slot = Slot(self.awaited_slot + 1)
        if self.awaited_slot < oldest.batch.name.slot + len(oldest.values):
            return None
        self.unchosen.popleft()
        self._unchosen_bytes -= len(oldest.encoded)
        self.unchosen_keys -= len(oldest.delta.writes) + len(oldest.delta.records)
        self._chosen.store_own(oldest.batch, oldest.delta, oldest.encoded)
        self._chosen.counters.add(oldest.findings)
        return oldest.outcomes

    def choose_oldest(self) -> list[Outcome]:
        """Take the oldest finished batch as chosen, as a tool without a log does, and return its replies."""
        while (outcomes := self.on_chosen()) is None:
            pass
        return outcomes

    def commit(self, batch: Batch) -> tuple[Proposal, list[Outcome]]:
        """Run a whole batch, and take it as chosen."""
        self.begin(batch)
        proposal = self.run(never)
        assert proposal is not None, self.next_slot
        return proposal, self.choose_oldest()
