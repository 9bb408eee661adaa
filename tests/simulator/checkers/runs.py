"""Records what each batch did where it ran, and works out which of these runs the log has chosen.

A command may use clocks and randomness, so running it again proves nothing. The simulator instead observes the one run
that counts: the rows that it started from, and each command's writes and reply. Nothing here reads a delta, or shares
code with the classes that build, join and store one.
"""

from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any, NamedTuple

import attrs

from replog.apply.execution.command_loop import Outcome
from replog.apply.execution.state_access import StagedState
from replog.apply.limits import REPLY_BYTES_MAX
from replog.apply.machine_hooks import MachineHooks, hooks_of
from replog.apply.machine_wrapper import MachineWrapper
from replog.apply.repairs import RowRepair, decode_repair, etag_of
from replog.apply.timers.timer_table import TimerWrites
from replog.errors import Rejected
from replog.paxos.ballot import NodeId, Slot
from replog.paxos.values import Batch, BatchName, decode_value
from replog.state_machine import Command, Migration, StateMachine
from replog.storage.state.memory_store import MemoryStateStore


@attrs.define
class Step:
    """One call of a state machine: a command, a timer, a repair or a migration step.

    Attributes:
        reply: None if the call failed. It then has no writes.
        is_rejected: Whether the call raised ``Rejected``, or returned a rejection.
        awaits_retry: Whether it was a first attempt that lacked memory or stack. A cut moves the retry to a later slot.
        violation: The invariant that the call has broken, or "".
    """

    command: Command
    cluster_version: int
    is_migration: bool = False
    reply: bytes | None = None
    is_rejected: bool = False
    awaits_retry: bool = False
    writes: dict[bytes, bytes | None] = attrs.Factory(dict)
    timer_writes: TimerWrites = attrs.Factory(dict)
    violation: str = ""


@attrs.define
class Run:
    """One run of a batch.

    Attributes:
        rows_before: The ``hash_of_rows`` of the state that it started from.
        behaviour: Creates the state machine that ran it.
        steps: By offset. A retry after a ``MemoryError`` replaces the first attempt.
        is_cut: Whether the leader ended the batch early, so that due timers may have been left (L6).
    """

    node: NodeId
    rows_before: int
    behaviour: Callable[[], StateMachine]
    steps: dict[int, Step] = attrs.Factory(dict)
    outcomes: list[Outcome] = attrs.Factory(list)
    is_cut: bool = False


def hash_of_rows(store: MemoryStateStore) -> int:
    """Return a hash that holds within this process. Python caches the hash of each value, so large rows are cheap."""
    rows, *_ = store.window(b"", None, 2**31, is_reverse=False)
    return hash(tuple(rows))


class RecordingMachine(MachineWrapper):
    """Adds each call to ``steps``, unless that is None, as during a leader's trial of a command."""

    def __init__(self, machine: StateMachine, *, checks_invariants: bool = False) -> None:
        super().__init__(machine)
        self.steps: dict[int, Step] | None = None
        self._checks_invariants = checks_invariants

    def _replog_hooks(self) -> MachineHooks:
        return attrs.evolve(hooks_of(self.machine), repair=self._repair, build_step=self._build_step)

    def _begin(self, state: StagedState, command: Command) -> Step:
        step = Step(command, state.versions.cluster)
        if self.steps is not None:
            self.steps[command.offset] = step
        return step

    def _end(self, step: Step, state: StagedState, reply: bytes) -> None:
        step.reply = reply
        step.is_rejected = state.is_rejected
        step.writes = dict(state.staged)
        step.timer_writes = dict(state.timer_writes)

    def apply(self, state: StagedState, command: Command) -> bytes:
        """Run a command and record it as a ``Step``.

        A command that lacks memory or stack runs once more at the same offset, and its second step replaces the first.
        A reply that is not bytes, or is too large, makes the command fail, so its step gets no reply and no writes.
        """
        is_retry = command.offset in (self.steps or ())
        step = self._begin(state, command)
        try:
            reply = self.machine.apply(state, command)
        except MemoryError, RecursionError:
            step.awaits_retry = not is_retry
            raise
        except Rejected:
            step.is_rejected = True
            raise
        if type(reply) is bytes and len(reply) <= REPLY_BYTES_MAX:
            self._end(step, state, reply)
        if self._checks_invariants and self.steps is not None:
            step.violation = "; ".join(self.machine.violations(state))
        return reply

    def _repair(self, state: StagedState, command: Command) -> bytes:
        """Run a repair, and record a violation if it has the wrong effect.

        A repair of a row is a compare-and-set. If it succeeds, the old row must have had the expected etag, and the new
        row must be the requested one. If it is refused, which a non-empty reply shows, the row must be unchanged.
        """
        step = self._begin(state, command)
        repair = decode_repair(command.payload)
        before = state.get(repair.key) if isinstance(repair, RowRepair) else None
        reply = hooks_of(self.machine).repair(state, command)
        self._end(step, state, reply)
        if isinstance(repair, RowRepair):
            after = state.get(repair.key)
            if (after != before) if reply else (etag_of(before), after) != (repair.etag, repair.row):
                step.violation = f"{repair} changes {before!r} to {after!r}, and replies {reply!r}"
        return reply

    def migrate_step(self, state: Any, migration: Migration) -> bytes | None:
        return self._record_migration(state, migration, lambda: self.machine.migrate_step(state, migration))

    def _build_step(
        self, state: StagedState, migration: Migration, has_run_last: bool, is_late: Callable[[], bool]
    ) -> bytes | None:
        """Run a step of an index build. It ends after a few keys, so that faults hit the build of a small table."""
        spare_keys = iter(range(migration.slot % 8))

        def must_end() -> bool:
            return next(spare_keys, None) is None or is_late()

        run = partial(hooks_of(self.machine).build_step, state, migration, has_run_last, must_end)
        return self._record_migration(state, migration, run)

    def _record_migration(
        self, state: StagedState, migration: Migration, run: Callable[[], bytes | None]
    ) -> bytes | None:
        step = self._begin(state, Command(migration.cursor, migration.slot, migration.offset, 0, migration.time_ms))
        step.is_migration = True
        cursor = run()
        self._end(step, state, b"")
        return cursor


class Span(NamedTuple):
    """The slots of one value, or of all parts of one delta.

    Attributes:
        batch: The batch in the first slot, if there is one.
        name: Its name, if it has a delta.
    """

    first: Slot
    last: Slot
    batch: Batch | None
    name: BatchName | None = None
    is_whole: bool = True


def spans_of(chosen: Mapping[Slot, bytes], first: Slot) -> Iterator[Span]:
    """Group the slots from ``first`` on by the rule L6. Stop before a gap, or a delta with an undecided slot."""
    while first in chosen:
        value = decode_value(chosen[first])
        span = Span(first, first, value if isinstance(value, Batch) else None)
        if span.batch is not None and (part := span.batch.delta) is not None:
            name = BatchName(Slot(first - part.number), part.ballot)
            last = first
            while not part.number and _name_in(chosen, Slot(last + 1)) == name:
                last = Slot(last + 1)
            is_whole = not part.number and last - first + 1 == part.part_count
            if not (is_whole or part.number or last + 1 in chosen):
                return
            span = Span(first, last, span.batch, name, is_whole)
        yield span
        first = Slot(span.last + 1)


def _name_in(chosen: Mapping[Slot, bytes], slot: Slot) -> BatchName | None:
    value = decode_value(chosen[slot]) if slot in chosen else None
    if not isinstance(value, Batch) or value.delta is None:
        return None
    return BatchName(Slot(slot - value.delta.number), value.delta.ballot)
