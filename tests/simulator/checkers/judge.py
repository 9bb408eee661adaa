"""Compares the chosen log with the runs that the simulator has observed, and with everything that the clients saw.

The judge decides by itself which batches take effect (L3, L6). Each of them must have started from the rows that the
earlier ones left, so together they are one serial execution, however their results vary. Independent models check the
sessions, timers and idempotency keys of that execution. A replica that follows the log must store exactly its writes.
"""

from bisect import bisect_right
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from contextvars import Context
from itertools import chain, islice
from random import Random

from msgspec.msgpack import encode
from msgspec.structs import replace

from replog.apply.applier import Applier
from replog.apply.deploys.logged_code import LOGGED_CODE_KEY
from replog.apply.deploys.state_compatibility_check import DESCRIPTION_KEY, describe
from replog.apply.execution.command_loop import Outcome
from replog.apply.execution.state_access import Reader
from replog.apply.machine_hooks import hooks_of
from replog.apply.outcomes import Replies
from replog.apply.sessions.session_table import SessionOptions
from replog.apply.submission_format import ActivateCluster, Commands, Switch, Tick, decode_submission, entries_in
from replog.apply.timers.timer_table import TimerTable
from replog.node.clients.queries import checked
from replog.paxos.ballot import BALLOT_ZERO, NodeId, Slot, node_name
from replog.paxos.values import Batch, BatchName, encode_value
from replog.service.calls.methods import is_rejection
from replog.state_machine import TIMERS_MAX, StateMachine
from replog.storage.state.memory_store import MemoryStateStore
from tests.simulator.code_versions import Behaviour
from tests.simulator.keyed_calls import Ledger
from tests.simulator.workload import FlakyMemoryMachine

from .idempotency import IdempotencyModel
from .linearizability import Answered, History
from .protocol import ProtocolChecker, Violation, ViolationFound
from .runs import RecordingMachine, Run, Span, Step, hash_of_rows, spans_of
from .session_model import Place, Ran, SessionModel
from .timers import TimerModel
from .violations import violation
from .watches import WriteRecorder, check_watches

_QUERY_REPEATS = 8
"""How often a query with an unexpected answer runs again, to see whether its answer varies."""


class _QueryClock:
    """The clock of the replay's queries. A read is valid at any time that a query has read on a node."""

    def __init__(self, times_ms: list[int]) -> None:
        self._times_ms = times_ms
        self._time_ms = 0
        self._is_read = False

    def read(self) -> int:
        self._is_read = True
        return self._time_ms

    def attempts(self, log_time_ms: int) -> Iterator[None]:
        """Set the clock to the log time, and then to each later time for as long as the query reads it."""
        for time_ms in chain([log_time_ms], islice(self._times_ms, bisect_right(self._times_ms, log_time_ms), None)):
            self._time_ms = time_ms
            self._is_read = False
            yield
            if not self._is_read:
                return


def replay_machine(machine: StateMachine) -> RecordingMachine:
    """Wrap ``machine`` as a node does, so that the same commands overflow the stack."""
    return RecordingMachine(FlakyMemoryMachine(machine, Random(0), rate=0.0))


class Judge:
    """Follows one simulation's log. Each method raises ``ViolationFound`` at the first violation.

    Args:
        behaviours: The builds that the nodes have run. The first one runs the batches without a delta.
        store: The state before the log's first slot. By default it is empty.

    Attributes:
        steps: The calls of the state machine that have taken effect, in order.
        count: The void batches and the deltas that span slots, by kind.
    """

    def __init__(
        self,
        protocol: ProtocolChecker,
        behaviours: Sequence[Behaviour],
        options: SessionOptions,
        store: WriteRecorder | None = None,
    ) -> None:
        self._protocol = protocol
        self._options = options
        self._machines = {behaviour: behaviour() for behaviour in behaviours}
        self._hooks = list(map(hooks_of, self._machines.values()))
        self._first = self._leading = behaviours[0]
        """The code of the last batch."""
        self._description: bytes | None = None
        """How that code has described its rows."""
        self._machine = replay_machine(self._machines[self._first])
        self._store = store or WriteRecorder()
        self._clock = _QueryClock(sorted(protocol.query_times_ms))
        self._applier = Applier(self._machine, self._store, options, estimate_ms=self._clock.read)
        self._first_slot = self._applier.next_slot
        self._last_batch = self._applier.last_batch
        self._ran: dict[Place, Ran] = {}
        self._places: dict[bytes, Place] = {}
        self._rejected: set[Place] = set()
        self._replies: dict[Place, tuple[bytes, bool]] = {}
        self._unlogged = Counter(_pieces(protocol.taken.elements(), self._without_secrets))
        self._sessions = SessionModel(self._ran)
        self._timers = TimerModel()
        self._keys = IdempotencyModel() if isinstance(self._machines[self._first], Ledger) else None
        self.steps: list[Step] = []
        self.count: Counter[str] = Counter()

    def check(self, history: History, states: Mapping[NodeId, tuple[Slot, MemoryStateStore]]) -> None:
        """Check the whole log.

        Args:
            states: The stores of some nodes, each with the committed slot that it has reached.
        """
        history.take_late()
        reads: dict[Slot, list[Answered]] = {}
        for read in history.answered:
            reads.setdefault(read.applied_through, []).append(read)
        for slot in self.follow():
            for read in reads.pop(slot, ()):
                self._check_read(read)
            for rows, node in self._protocol.rows_read.get(slot, {}).items():
                if rows != hash_of_rows(self._store):
                    raise violation("equal state", f"{node_name(node)} has shown other rows at slot {slot}")
            for node, (at, store) in states.items():
                if at == slot and _contents(store) != _contents(self._store):
                    raise violation("equal state", f"{node_name(node)} differs from the log after slot {slot}")
        if unchosen := [slot for slot in reads if slot >= self._first_slot]:
            raise violation("read agrees with the log", f"a read saw slot {min(unchosen)}, which is not decided (L5)")
        self._timers.compare(TimerTable(self._store).scan(b"", TIMERS_MAX))
        _raise_first(_wrong_admissions(history, self._protocol, self._unlogged))
        _raise_first(self._timers.violations)
        _raise_first(check_watches(history.watched, self._store))
        _raise_first(self._wrong_results(history))
        self._machine.machine = self._machines[self._leading]
        _raise_first(Violation("state machine", sentence) for sentence in self._applier.violations())
        self._check_sessions_after_restart()

    def follow(self) -> Iterator[Slot]:
        """Check the log's batches in order. Yield each slot while the replica has the state after it."""
        chosen = self._protocol.chosen
        if any(slot not in chosen for slot in range(self._first_slot, self._protocol.chosen_through)):
            raise violation("no gaps", f"slot {self._protocol.chosen_through} was released, but an earlier one was not")
        for span in spans_of(chosen, self._first_slot):
            slots = [Slot(slot) for slot in range(span.first, span.last + 1)]
            if span.batch is not None:
                self._unlogged.subtract(_pieces(span.batch.submissions, self._without_secrets))
            if span.name is None:
                self._follow_plain(span)
            else:
                self._follow_delta(span, span.name)
            yield from slots

    def _without_secrets(self, payload: bytes) -> bytes:
        """Blank a command as each build would, so that it equals its logged form, whichever has led (L8)."""
        for hooks in self._hooks:
            payload = hooks.without_secrets(payload)
        return payload

    # --- batches ---

    def _feed(self, slot: Slot, value: bytes) -> Run:
        """Give the replica a slot, and return what its state machine has run."""
        run = Run(NodeId(0), 0, self._first)
        self._machine.steps = run.steps
        run.outcomes = self._applier.apply(slot, value)
        return run

    def _follow_plain(self, span: Span) -> None:
        """Run a slot without a delta, as every replica does."""
        run = self._feed(span.first, self._protocol.chosen[span.first])
        self._end_slots(span.first)
        if span.batch is None:
            return
        if self._applier.last_batch.slot != span.first:
            self.count["plain_batch_void"] += bool(span.batch.submissions)
            return
        self._last_batch = BatchName(span.first, BALLOT_ZERO)
        run.is_cut = any(entries_in(span.batch.submissions, Switch))
        self.count["cluster_raised"] += run.is_cut
        self.count["plain_command"] += len(run.steps)
        self._check_run(span.first, span.batch, run)

    def _follow_delta(self, span: Span, name: BatchName) -> None:
        """Check that a delta has the effect of the run that it names, or none if it is void."""
        batch = span.batch
        assert batch is not None and batch.delta is not None  # noqa: PT018
        is_effective = span.is_whole and batch.delta.base == self._last_batch
        run = self._protocol.runs[name]
        if is_effective:
            self._check_start(name.slot, run)
        for number in range(span.first, span.last + 1):
            if self._feed(Slot(number), self._protocol.chosen[Slot(number)]).steps:
                raise violation("a follower runs no command", f"a replica runs a command of slot {number} (L2)")
        expected = dict(write for step in run.steps.values() for write in step.writes.items()) if is_effective else {}
        if (stored := dict(self._store.pending)) != expected:
            found = f"slot {span.first} stores {stored!s:.300}"
            raise violation("a delta has the writes of its run", f"{found}; expected {expected!s:.300} (L2, L3, L6)")
        if not is_effective:
            self.count["delta_void" if span.is_whole else "delta_broken"] += 1
            if self._applier.last_batch != self._last_batch:
                raise violation("void slot", f"slot {span.first} takes effect, although it is void (L3, L6)")
        else:
            self._store.pending = [write for step in run.steps.values() for write in step.writes.items()]
            self._last_batch = name
            self.count["delta_spans_slots"] += span.last > span.first
            run.is_cut |= any(entries_in(batch.submissions, ActivateCluster))  # that batch fires no timer (U1)
            self._check_run(span.first, batch, run)
        self._end_slots(span.last)

    def _end_slots(self, last: Slot) -> None:
        """Record the slots up to ``last`` for the check of watches, and compare the nodes' digests."""
        digests = self._protocol.digests
        while len(self._store.slots) < last:
            self._store.end_slot(digests.get(Slot(len(self._store.slots)), (b"",))[0])
        if self._applier.applied_through < last:  # it still waits for the rest of a broken delta
            self._store.end_slot(digests.get(last, (b"",))[0])
            return
        digest = self._applier.digest
        self._store.end_slot(digest)
        if digests.get(last, (digest,))[0] != digest:
            raise violation("equal digest", f"the replay of the log differs after slot {last}")

    def _check_start(self, slot: Slot, run: Run) -> None:
        """Check that a batch has run on the rows of the log (L4), with code that can use them (D1)."""
        leader = node_name(run.node)
        if run.rows_before != hash_of_rows(self._store):
            raise violation("a batch runs on the log's state", f"{leader} ran slot {slot} on other rows (L3, L4)")
        if run.behaviour == self._leading and self._description is not None:
            return
        self.count["code_changed"] += run.behaviour != self._leading
        self._leading = run.behaviour
        try:
            self._description = self._describe(run.behaviour) or self._description or b""
        except Exception as error:
            raise violation("the leader's code fits", f"{leader} ran slot {slot}, although {error} (D1)") from error

    def _describe(self, behaviour: Behaviour) -> bytes | None:
        with closing(Reader(self._store)) as view:
            return describe(self._machines[behaviour], view, self._description or None)

    def _check_run(self, slot: Slot, batch: Batch, run: Run) -> None:
        """Let the models check a batch that takes effect."""
        self._timers.begin_batch(batch.time_ms, may_leave_timers=run.is_cut)
        for step in run.steps.values():
            if not step.awaits_retry:
                self._check_step(step)
        self._timers.end_firing(slot)
        _raise_first(self._sessions.check(slot, batch, run.outcomes))
        self._replies.update(_replies_in(slot, run.outcomes))

    def _check_step(self, step: Step) -> None:
        """Check that a call took effect only once, and pass it to the models of the timers and idempotency keys."""
        command = step.command
        place = (command.slot, command.offset)
        self.steps.append(step)
        if step.violation:
            raise violation("state machine", step.violation)
        self._ran[place] = Ran(command, step.reply or b"", step.reply is None)
        if step.is_migration:
            self._timers.end_firing(command.slot)
        else:
            self._timers.on_command(command)
            self._timers.on_started(step.cluster_version)
        if not command.is_timer and self._places.setdefault(command.payload, place) != place:
            raise violation("exactly once", f"{command.payload!r} ran twice")
        if step.is_rejected:
            self._rejected.add(place)
        if step.is_rejected or step.reply is not None:
            self._timers.on_succeeded(step.timer_writes)
        if self._keys is not None and step.reply is not None:
            self._keys.on_answered(step)
            _raise_first(self._keys.violations)

    def _check_sessions_after_restart(self) -> None:
        """Flush the replica's state, open it again, and check the stored sessions with retries and new sessions."""
        assert self._applier.begin_flush()
        self._applier.flush()
        self._applier.end_flush()
        self._store.put_record(LOGGED_CODE_KEY, None)  # so that a batch without a delta runs
        self._store.put_record(DESCRIPTION_KEY, None)
        self._applier = Applier(self._machine, self._store, self._options)
        for batch in self._sessions.questions():
            slot = self._applier.next_slot
            self._check_run(slot, batch, self._feed(slot, encode_value(batch)))

    # --- what the clients saw ---

    def _check_read(self, read: Answered) -> None:
        """Check that a build which does not misread the rows (D2) gives the read's answer on the replica's state."""
        self._store.row_errors_read = 0
        answer = _comparable(read.answer, read.is_failed)
        for _ in self._clock.attempts(self._applier.log_time_ms):
            for behaviour in dict.fromkeys((self._leading, *self._machines)):
                if self._answer(behaviour, read.request) == answer and self._can_read(behaviour):
                    return
        if self._store.row_errors_read:
            return  # in a batch without a delta, the text of a row's error may differ between replicas
        if len({self._answer(self._leading, read.request) for _ in range(_QUERY_REPEATS)}) > 1:
            return  # the query itself uses a clock or randomness
        sentence = f"{read.request!r} at slot {read.applied_through} was answered {read.answer!r}"
        raise violation("read agrees with the log", sentence)

    def _can_read(self, behaviour: Behaviour) -> bool:
        """Return whether a build may answer queries. A plain state machine cannot say that it would misread a row."""
        if behaviour == self._leading or not self._description:
            return True
        with suppress(Exception):
            self._describe(behaviour)
            return True
        machine = self._machines[behaviour]
        with closing(Reader(self._store)) as view:
            own = describe(machine, view, None) or b""
        version = self._applier.versions.machine
        _, would_misread = hooks_of(machine).compare_descriptions(self._description, own, version)
        return not would_misread

    def _answer(self, behaviour: Behaviour, request: bytes) -> tuple[bytes, bool]:
        """Return what a build answers on the replica's state, without any error text."""
        wrapper = self._machine.machine
        if behaviour != self._first:
            self._machine.machine = behaviour()  # the replica restores only its own machine's caches
        try:
            return checked(Context().run(self._applier.query, request)), False
        except Exception, SystemExit:
            return b"", True
        finally:
            self._machine.machine = wrapper

    def _wrong_results(self, history: History) -> Iterator[Violation]:
        """Yield a violation for each client result that contradicts the log."""
        ran = self._places
        replies = self._replies
        for payload in sorted(history.not_done & ran.keys()):
            yield Violation(
                "a command reported as not applied never runs",
                f"{payload!r} ran; its caller was told that it definitely was not done",
            )
        for payload in sorted(history.forged & ran.keys()):
            yield Violation("session isolation", f"{payload!r} ran in another client's session")
        places: dict[tuple[int, int], Place] = {}
        for reported in history.acknowledged:
            if places.setdefault((reported.session, reported.sequence), reported.place) != reported.place:
                yield Violation("exactly once", f"{reported.payload!r} was answered at two log positions")
            is_changed = replies.get(reported.place) != _comparable(reported.reply, reported.is_failed)
            if reported.place in self._rejected:  # replicas agree that it is a rejection, but not on its content
                is_changed = is_changed and not is_rejection(reported.reply)
            if is_changed or ran.get(reported.payload) != reported.place:
                yield Violation(
                    "nothing acknowledged is lost",
                    f"{reported.payload!r} was answered {reported.reply!r} at {reported.place}; "
                    f"it ran at {ran.get(reported.payload)}, and the log gives {replies.get(reported.place)!r}",
                )


def _raise_first(violations: Iterable[Violation]) -> None:
    for found in violations:
        raise ViolationFound(found)


def _contents(store: MemoryStateStore) -> tuple[int, list[object]]:
    return hash_of_rows(store), list(TimerTable(store).scan(b"", TIMERS_MAX))


def _replies_in(slot: Slot, outcomes: list[Outcome]) -> Iterator[tuple[Place, tuple[bytes, bool]]]:
    """Yield the place and the reply of each command that ran in ``slot``. A retry's stored reply is left out."""
    for _, reported, _ in outcomes:
        if isinstance(reported, Replies) and reported.slot == slot:
            for position, reply in enumerate(reported.replies):
                place = (slot, reported.first_offset + position)
                yield place, _comparable(reply, position in reported.failed)


def _pieces(submissions: Iterable[bytes], without_secrets: Callable[[bytes], bytes]) -> Iterator[bytes]:
    """Yield a submission for each command, because a cut may split one. The leader adds two kinds by itself."""
    for data in submissions:
        submission = decode_submission(data)
        if isinstance(submission, Commands):
            for sequence, payload in enumerate(submission.payloads, submission.first_sequence):
                yield encode(replace(submission, first_sequence=sequence, payloads=[without_secrets(payload)]))
        elif not isinstance(submission, Tick | ActivateCluster):
            yield data


def _wrong_admissions(history: History, protocol: ProtocolChecker, unlogged: Counter[bytes]) -> Iterator[Violation]:
    """Yield a violation for each submission that is in the log without an admission, or that was admitted wrongly.

    Args:
        unlogged: For each submission, how often it was admitted, minus how often it is in the log.
    """
    for submission, count in unlogged.items():
        if count < 0:
            sentence = f"{submission!r} is in the log {-count} more times than it was admitted"
            yield Violation("a refused submission is not in the log", sentence)
    for submission in sorted(history.forged & protocol.taken.keys()):
        yield Violation("session isolation", f"{submission!r} was admitted from a client that may not submit it")


def _comparable(reply: bytes, is_failed: bool) -> tuple[bytes, bool]:
    """Return a result without its error text. Replicas must agree that a command failed, but not on the text."""
    return (b"" if is_failed else reply), is_failed
