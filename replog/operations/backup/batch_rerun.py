"""Runs the commands of a logged batch again with other code, and stores nothing.

Each command sees the *logged* writes of the commands before it, and not what the other code has written in their place.
A random id in one result therefore cannot change the next result.
"""

from collections.abc import Iterator
from contextlib import closing
from contextvars import Context
from functools import partial
from typing import Final, Literal, NamedTuple, cast

from msgspec.structs import replace

from replog.apply.checks.detector import Detector, Finding
from replog.apply.deltas.delta import Delta
from replog.apply.deploys.versions import read_versions
from replog.apply.execution.caches import caches_of
from replog.apply.execution.command_loop import Writes
from replog.apply.execution.decimal_settings import with_decimal_settings
from replog.apply.execution.snapshots import Snapshot
from replog.apply.execution.state_access import StagedState
from replog.apply.idempotency_table import IdempotencyTable
from replog.apply.machine_hooks import hooks_of
from replog.apply.timers.timer_table import Timer, TimerTable, TimerWrites, timers_written_in
from replog.errors import Rejected, error_text
from replog.service.calls.secret_arguments import is_blanked
from replog.service.tools.replay.comparable_values import ComparableValues
from replog.state_machine import Command, StateMachine
from replog.storage.state.interface import StateStore

from .shifted_clock import Clock, shifted

type Status = Literal["done", "rejected", "failed"]

_COMMAND_S: Final = 1e-5
"""The time between two commands of a batch. On the leader, no two have read the same time."""


class Result(NamedTuple):
    """What one command did.

    Attributes:
        reply: The reply, or the error text. None if the log has no reply, as for a timer.
        timers: The timers that it set or cancelled. The log has them only for the whole batch.
        findings: Its calls of clocks, random numbers and the like, if the run looked for them.
    """

    status: Status
    reply: bytes | None
    writes: Writes
    timers: TimerWrites = frozendict()
    findings: tuple[Finding, ...] = ()


class Run(NamedTuple):
    """The results of a batch's commands by offset, and the timers that the batch changed."""

    results: dict[int, Result]
    timers: TimerWrites


class _Overlay(Snapshot):
    """A store with changes on top of it, which stay in memory."""

    def put_record(self, key: bytes, value: bytes | None) -> None:
        self.record_undo[key] = value

    def write_records(self, changes: Writes) -> None:
        self.record_undo.update(changes)


class BatchRerun:
    """One logged batch. ``store`` must have the state before it.

    Args:
        commands: Each command with its logged writes, and whether it is *internal*: an operator's repair or a migration
            step, which does not run again. See ``attribution.commands_in``.

    Attributes:
        logged: The results that the leader has logged, in the form that ``run`` returns.
        blanked: The offsets of the commands that cannot run again, because the log lacks their secret arguments.
        has_tables: Whether the keys are those of a typed service.
        payloads: The commands by their offsets.
        values: Decodes the results of either code as ``machine`` reads them.
    """

    def __init__(
        self, machine: StateMachine, store: StateStore, commands: list[tuple[Command, Writes, bool]], delta: Delta
    ) -> None:
        self._machine = machine
        self._store = store
        self._commands = commands
        self._caches = caches_of(machine)
        self._has_failed_timers = bool(delta.counts.timers_failed)
        self._other_indexes = _other_indexes(machine, store)
        self.logged = self._logged_run(delta)
        self.has_tables = hooks_of(machine).is_service
        self.payloads = {command.offset: command.payload for command, _, _ in commands}
        self.values = ComparableValues(machine, read_versions(store).machine)
        self.blanked = {command.offset for command, _, _ in commands if command.session and is_blanked(command.payload)}
        has_internal_commands = any(is_internal for _, _, is_internal in commands)
        may_lack_timers = bool(self.blanked and self.logged.timers)
        self.has_exact_timers = not (self._has_failed_timers or has_internal_commands or may_lack_timers)
        """Whether a run takes the timers through the same steps as the leader did."""

    def _logged_run(self, delta: Delta) -> Run:
        """Return the results in a delta. A command whose reply it lacks, such as a timer, counts as done."""
        replies = dict(_replies(delta))
        without_reply: tuple[Status, bytes | None] = ("done", None)
        results = {}
        for command, writes, _ in self._commands:
            status, reply = replies.get(command.offset, without_reply)
            results[command.offset] = Result(status, reply, self._compared(writes))
        return Run(results, timers_written_in(delta.records))

    def _compared(self, writes: Writes) -> Writes:
        """Leave out the entries of the indexes that this code would build or delete."""
        return {key: value for key, value in writes.items() if not key.startswith(self._other_indexes)}

    def pending_timer(self, name: bytes) -> Timer | None:
        """Return the timer that had this name before the batch, or None."""
        return TimerTable(self._store).get(name)

    def run(self, clock: Clock, detector: Detector | None) -> Run:
        """Run the batch. A repair has no result, and neither has a command that failed, because it may never end."""
        overlay = _Overlay(self._store, read_versions(self._store))
        store = cast("StateStore", overlay)
        timers = TimerTable(store)
        timers.is_enabled = True
        results = {}
        for command, writes, is_internal in self._commands:
            logged = self.logged.results[command.offset]
            may_have_failed = logged.status == "failed" or (logged.reply is None and not writes)
            if not (command.session or is_internal):
                may_have_failed &= self._has_failed_timers
                if (due := timers.take_due(command.time_ms)) is not None:
                    timers.firing_name = due.name
            if not (is_internal or may_have_failed or command.offset in self.blanked):
                with closing(StagedState(store, timers)) as state:
                    result = self._apply(state, command, clock, detector)
                    if logged.reply is None and result.status != "failed":
                        result = result._replace(status="done", reply=None)
                    timers.write(result.timers)
                    if state.key_record is not None:  # for a retry in the same batch
                        IdempotencyTable(store).add(replace(state.key_record, reply=logged.reply or b""))
                results[command.offset] = result
            overlay.undo.update(dict(writes))
        return Run(results, timers_written_in(overlay.record_undo))

    def _apply(self, state: StagedState, command: Command, clock: Clock, detector: Detector | None) -> Result:
        """Run one command as a leader does. The command's exception becomes its result, but the store's is raised."""
        machine = self._machine
        self._caches.restore()  # they may hold what an earlier run has written
        apply = with_decimal_settings(machine._replog_decimal, state, machine.apply)
        if detector is not None:
            apply = partial(detector.run, apply)
        state.on_undone = self._caches.on_undone
        state.begin()
        try:
            with shifted(clock, command.time_ms / 1000 + command.offset * _COMMAND_S):
                reply = Context().run(apply, state, command)
            if type(reply) is not bytes:
                raise TypeError(f"apply must return bytes, not {type(reply).__name__}")
            status: Status = "rejected" if state.is_rejected else "done"
        except (Exception, SystemExit) as error:
            state.discard_writes()
            reply = error_text(error)
            status = "rejected" if isinstance(error, Rejected) and not command.session else "failed"
        if state.failure is not None:
            raise state.failure
        findings = () if detector is None else tuple(detector.take())
        return Result(status, reply, self._compared(state.staged), dict(state.timer_writes), findings)


def _other_indexes(machine: StateMachine, store: StateStore) -> tuple[bytes, ...]:
    """Return the prefixes of the indexes that ``machine`` adds, lacks or computes with another function."""
    versions = read_versions(store)
    if versions.indexes is None:
        return ()
    own = hooks_of(machine).index_functions(versions.machine)
    logged = {record.prefix: record.function for record in versions.indexes}
    return tuple(prefix for prefix, _ in own.items() ^ logged.items())


def _replies(delta: Delta) -> Iterator[tuple[int, tuple[Status, bytes]]]:
    """Yield the status and the reply of each command by its offset, unless its session has ended in the batch."""
    for session in delta.sessions:
        for kept in session.added:
            statuses: dict[int, Status] = dict.fromkeys(kept.rejected, "rejected")
            statuses |= dict.fromkeys(kept.failed, "failed")
            for position, reply in enumerate(kept.replies):
                yield kept.first_offset + position, (statuses.get(position, "done"), reply)
