"""``Executor`` has everything that a batch reads or changes on one store, and runs a slot's steps in time slices.

The ``Applier`` has one for the chosen state. A leader has a second one, on the overlay of its unchosen batches.
"""

from collections.abc import Callable, Iterator
from contextvars import Context

from replog.paxos.membership import Membership
from replog.paxos.values import Batch
from replog.state_machine import StateMachine
from replog.storage.state.interface import StateStore

from .batch_runner import BatchRunner
from .counters import LeaderFindings
from .deploys.version_gate import VersionGate
from .execution import fixed_stack
from .execution.busy_marker import BusyMarker
from .execution.caches import Caches
from .execution.command_loop import CommandLoop, SlotRun
from .execution.snapshots import Snapshots
from .execution.state_access import StagedState
from .execution.time_slice import TimeSlice
from .execution.traceback_log import TracebackLog
from .metadata import read_meta, read_restored
from .old_slots.certificates import OldCertificates
from .old_slots.first_release import FirstReleaseReplay
from .sessions.session_handler import SessionHandler
from .sessions.session_table import SessionOptions, SessionTable
from .submission_format import SessionSettings
from .timers.timer_table import TimerTable


class Executor:
    """The tables in memory that belong to ``store``, and the objects that run commands on them."""

    def __init__(
        self,
        machine: StateMachine,
        caches: Caches,
        store: StateStore,
        sessions: SessionTable,
        options: SessionOptions,
        founding_version: int,
        time_slice: TimeSlice,
        busy_marker: BusyMarker,
        tracebacks: TracebackLog,
    ) -> None:
        meta = read_meta(store)
        self._machine = machine
        self._options = options
        self._tracebacks = tracebacks
        self.store = store
        self.sessions = sessions
        self.time_slice = time_slice
        self.busy_marker = busy_marker
        self.session_handler = SessionHandler(sessions, SessionSettings.of(options), read_restored(store), store)
        self.timers = TimerTable(store)
        state = StagedState(store, self.timers)
        self.loop = CommandLoop(machine, caches, store, state, sessions, Snapshots(store), busy_marker.call, tracebacks)
        self.gate = VersionGate(machine, store, self.loop, meta.apply_version, founding_version)
        self.old_certificates = OldCertificates(store)
        self.first_release = FirstReleaseReplay(machine, store, sessions, options, self.loop, time_slice)
        self.runner = BatchRunner(
            machine,
            self.loop,
            time_slice,
            sessions=sessions,
            session_handler=self.session_handler,
            timers=self.timers,
            gate=self.gate,
            certificates=self.old_certificates,
            first_release=self.first_release,
        )
        self.log_time_ms = meta.log_time_ms
        self.next_timer_ms = self.timers.next_ms
        """The log time of the earliest timer after the last slot, or None if no timer is pending."""
        self.steps: Iterator[bool] | None = None
        """The rest of the slot that is partly applied, if one is."""
        self.failure: BaseException | None = None
        """The error that has left a slot half applied, if any."""
        self._is_shared = True
        """Whether every replica runs these slots. Only the leader runs those of a fork."""

    def fork(self, overlay: StateStore) -> Executor:
        """Return an executor on ``overlay`` that goes on from here, and changes nothing of this one."""
        fork = Executor(
            self._machine,
            self.loop.caches.fork(),
            overlay,
            self.sessions.copy(),
            self._options,
            self.gate.local.founding,
            self.time_slice,
            self.busy_marker,
            self._tracebacks,
        )
        fork._is_shared = False
        fork.log_time_ms = self.log_time_ms
        fork.loop.methods = self.loop.methods
        return fork

    def take_findings(self) -> LeaderFindings:
        """Return what the batches have shown since the last call."""
        runner = self.runner
        findings = LeaderFindings(
            abort_entries=self.gate.abort_entries,
            inserts=self.loop.inserts.take(),
            submissions_malformed=runner.submissions_malformed,
            timer_late_ms=runner.timer_runner.late_ms,
            misuse=self.loop.state.misuse,
        )
        self.gate.abort_entries = runner.submissions_malformed = 0
        return findings

    def begin(self, steps: Iterator[bool]) -> None:
        """Start a slot. ``steps`` yields True when the time slice has ended, and False for a fresh context."""
        assert self.steps is None
        self.steps = steps

    def run(self, is_over: Callable[[], bool]) -> bool:
        """Continue the current slot for one time slice. Return whether it is finished."""
        self.time_slice.is_time_over = is_over
        try:
            is_done: bool = fixed_stack.in_place(self._run_steps)
        except BaseException as error:
            self.failure = error
            raise
        if self._tracebacks.pending:
            self._tracebacks.flush()
        if is_done:
            self.steps = None
        return is_done

    def _run_steps(self) -> bool:
        """Apply the current slot in steps until the time slice ends. Return whether the slot is finished.

        Each step runs in an empty ``contextvars`` context. On the apply thread, the loop also stops after the step
        during which the waiting caller was interrupted.
        """
        steps = self.steps
        assert steps is not None, "no slot was begun"
        is_over: bool | None = False
        with self.busy_marker:
            while is_over is False and self.failure is None:
                context = Context()
                self.loop.enter(context)
                self.loop.state.begin()
                is_over = fixed_stack.call_with_moved_limit(
                    next, steps, None, context=context, is_fixed=self._is_shared
                )
        self.loop.state.end()
        return is_over is None

    def run_batch(
        self, batch: Batch, run: SlotRun, membership: Membership | None, *, may_fire_timers: bool = True
    ) -> Iterator[bool]:
        """Return the steps that run a batch."""
        time_ms = self.log_time_ms = max(batch.time_ms, self.log_time_ms)
        run.membership_version = membership.version if membership else 1
        are_timers_due = may_fire_timers and self.next_timer_ms is not None and self.next_timer_ms <= time_ms
        yield from self.runner.run(batch.submissions, run, time_ms, are_timers_due=are_timers_due)
        self.next_timer_ms = self.timers.next_ms
        if run.method_seconds:
            self.loop.methods.slots.append((run.slot, run.method_seconds))
