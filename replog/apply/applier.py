"""The Applier: runs chosen slots through the state machine, in order, exactly once.

It owns the position in the log, the log time, the sessions and the running digest, and stores them with the state
machine's data in one flush, so they can't disagree (P7, PITFALLS 25). It does not know how a slot came to be chosen.

An exception out of ``apply``, whichever it is, is a reply like any other: the command's writes are dropped and its
text goes back. Only what is this process's own trouble is passed on: a store that could not be read, or memory that is
gone for everybody. Then a slot is half applied in memory, and the Applier refuses everything that would make that last.

What ``apply`` answers must come from the log alone. So it always has the same stack below it (``fixed_stack``),
warnings never raise, and the text of an exception, which may name an address or follow a library's version, decides
nothing.

Never: read a clock; let an exception out of a command reach the node.

Reads of the state from outside a slot.

Never: let a read see a part of a slot.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import nullcontext
from contextvars import Context
from typing import Any, TypeVar

from replog.errors import StorageError
from replog.paxos.ballot import BEFORE_LOG, Slot
from replog.paxos.membership import Membership
from replog.paxos.values import Batch, MalformedValue, NoOp, SlotValue, decode_value
from replog.process.logger import Logger
from replog.state_machine import StateMachine
from replog.storage.state.interface import BARE_KEY, GENESIS_KEY, StateStore

from . import fixed_stack
from .digest import RunningDigest
from .executor import CommandLoop, Outcome, SlotRun
from .first_release import SWITCH_KEY, FirstReleaseReplay
from .fixed_stack import is_raising_warnings, warnings_never_raised
from .limits import OFFSET_BITS
from .metadata import (
    SESSION_PREFIX,
    Meta,
    Safe,
    begin_life,
    follow,
    read_membership,
    read_meta,
    read_restored,
    read_safe,
    read_settings,
    write_meta,
    write_safe,
)
from .session_handler import SessionHandler
from .sessions import SessionOptions, Sessions
from .state_access import Reader, StagedState
from .submissions import Commands, MalformedSubmission, SessionSettings, decode_submission
from .time_slice import Pace, never
from .tracebacks import TracebackLog

_T = TypeVar("_T")


class Reading:
    """All of one state's, and what went wrong with the state in one of them."""

    def __init__(self, store: StateStore) -> None:
        self._store = store
        self.failure: StorageError | None = None
        self.misuse = ""

    def read(self, ask: Callable[[Reader], _T]) -> _T:
        """Each read has a view of its own, closed behind it: only the replica that was asked could go on with it."""
        view = Reader(self._store)
        try:
            return ask(view)
        finally:
            view.close()
            self.failure = self.failure or view.failure
            self.misuse = self.misuse or view.misuse


BYTES_A_KEY = 1024

log = Logger(__name__)

_AS_IS = nullcontext()


class Applier:
    """Runs one state machine over one store; belongs to the task that owns the replica."""

    def __init__(
        self,
        machine: StateMachine,
        store: StateStore,
        options: SessionOptions | None = None,
        *,
        node_log: Any = log,
        tracebacks: TracebackLog | None = None,
    ) -> None:
        self._machine, self._store, self._log = machine, store, node_log
        self._tracebacks = tracebacks
        self._reading = Reading(store)
        meta = read_meta(store)
        self.applied_through, self.log_time_ms = meta.applied_through, meta.log_time_ms
        self._has_seen_all = not meta.applied_through
        self._digest = RunningDigest(meta.digest)
        self._checkpoint = (meta.checkpoint_slot, meta.checkpoint_digest)
        self.membership = read_membership(store)
        """The one in force here, if there was a change: whoever receives this state has not read its slot (M12)."""
        self.restored = read_restored(store)
        """From what, if this is not the state's first life."""
        self.genesis = store.get_record(GENESIS_KEY) or b""
        """With which batch the cluster began; empty: none was run, or a release before did."""
        self.safe, self._has_news = read_safe(store), False
        self.is_bare = store.get_record(BARE_KEY) is not None
        """A witness keeps no state: it follows changes of members, and passes over the rest."""
        options = options or SessionOptions()
        self._sessions = Sessions(read_settings(store, options).over(options), _stored_sessions(store))
        self._door = SessionHandler(self._sessions, SessionSettings.of(options), self.restored, store)
        self._loop = CommandLoop(machine, store, StagedState(store), self._digest, self._sessions, tracebacks)
        self.submissions_malformed = self.slots_malformed = 0
        self._is_flushing = False
        self._failure: BaseException | None = None
        self._under_way: Iterator[bool] | None = None
        self.is_inside_slot = False
        """Whether a slot has been begun and not run to its end: nothing may be read or made durable meanwhile."""
        self._pace = Pace()
        self._first_release = FirstReleaseReplay(machine, store, self._sessions, options, self._loop, self._pace)
        self._outcomes: list[Outcome] = []

    @property
    def failure(self) -> StorageError | None:
        """Why this state must neither be computed with nor be made durable any more."""
        return self._reading.failure if self._failure is None else _half_applied(self.applied_through, self._failure)

    def _refuse_after_failure(self) -> None:
        if (failure := self.failure) is not None:
            raise failure from self._failure

    # --- slots ---

    def apply(self, slot: Slot, value: bytes) -> list[Outcome]:
        """Run one chosen slot to its end; returns what to tell whom, in order.

        Raises what ``run`` raises.
        """
        self.begin(slot, value)
        outcomes = self.run(never)
        assert outcomes is not None
        return outcomes

    def begin(self, slot: Slot, value: bytes) -> None:
        """Take in the next chosen slot; ``run`` runs it."""
        if self._failure is not None or self._reading.failure is not None:
            self._refuse_after_failure()
        assert slot == self.applied_through + 1, (slot, self.applied_through)  # P7
        assert self._under_way is None, slot
        self._under_way = self._steps(slot, value)
        self.is_inside_slot = True

    def run(self, is_over: Callable[[], bool]) -> list[Outcome] | None:
        """Go on with the slot that was begun, until it is done or ``is_over`` says that the caller's time is.

        Returns what to tell whom, in order; None if the slot is not done, and ``run`` has to be called again. Where it
        is interrupted changes nothing that comes of it.

        Raises
        ------
        StorageError, Lacking: the store failed, or the process has too little memory for a command. The slot is then
            half applied in memory, which nothing may be read from or made durable any more: the process must end.
        """
        if self._failure is not None or self._reading.failure is not None:
            self._refuse_after_failure()
        steps = self._under_way
        assert steps is not None
        self._pace.is_time_over = is_over
        try:
            with warnings_never_raised() if is_raising_warnings() else _AS_IS:
                is_done = fixed_stack.in_place(lambda: self._go_on(steps))
        except BaseException as error:
            self._failure = error
            raise
        if self._tracebacks is not None and self._tracebacks.pending:
            self._tracebacks.flush()
        if not is_done:
            return None
        self._under_way, self.is_inside_slot = None, False
        outcomes, self._outcomes = self._outcomes, []
        return outcomes

    def _go_on(self, steps: Iterator[bool]) -> bool:
        """Make steps, each in surroundings that no command has touched; whether the last one was made.

        In a thread it ends with the step in which its caller was interrupted.
        """
        is_over: bool | None = False
        while is_over is False and self._failure is None:
            context = Context()
            self._loop.enter(context)
            self._loop.state.begin()
            is_over = fixed_stack.call_with_moved_limit(next, steps, None, context=context)
        self._loop.state.end()
        return is_over is None

    def _steps(self, slot: Slot, value: bytes) -> Iterator[bool]:
        """All of a slot; each step is some commands. Between two of them others may have their turn, if it yields that
        this one's time is over; else only the surroundings are to be made anew."""
        decoded = self._decode(slot, value)
        run = SlotRun(slot, self._digest)
        if isinstance(decoded, Batch):
            if not self.log_time_ms or (self.restored is not None and not self.restored.has_resumed):
                self._begin_life(value, max(self.log_time_ms, decoded.time_ms))
            time_ms = self.log_time_ms = max(self.log_time_ms, decoded.time_ms)
            sessions, loop, door, pace = self._sessions, self._loop, self._door, self._pace
            sessions.expire(time_ms)
            pace.begin_slot()
            for data in decoded.submissions:
                if pace.must_rest():
                    yield True
                pace.left -= 1
                try:
                    submission = decode_submission(data)
                except MalformedSubmission:
                    if (old := self._first_release.decode(data)) is not None:
                        yield from self._first_release.apply(old, run, time_ms)
                    else:  # skipped, everywhere alike; an older log may hold such bytes
                        self.submissions_malformed += 1
                    continue
                if not isinstance(submission, Commands):
                    door.apply(submission, run, time_ms)
                    if isinstance(submission, SessionSettings) and submission.key == SWITCH_KEY:
                        self._first_release.on_switch_entry()
                    continue
                session = door.entered(submission, run)
                if session is None:
                    continue
                if submission.first_sequence <= session.last_sequence:
                    for _ in door.answer_again(submission, session, run):
                        if pace.must_rest():
                            yield True
                        pace.left -= 1
                payloads = door.admitted(submission, session, run)
                if payloads is None:
                    continue
                while payloads:
                    ran = loop.run(session, payloads[: pace.left if pace.left > 0 else 1], run, time_ms)
                    payloads = payloads[ran:]
                    pace.left -= ran
                    if payloads and pace.must_rest():
                        yield True
                    elif loop.is_untidy():
                        yield False
                    if ran and payloads and not loop.has_room(session, run):
                        break  # a command that is to be run again has been let in
                loop.finish(session, run)
                if session.last_sequence + 1 < submission.first_sequence + len(submission.payloads):
                    door.tell_gap(submission, session, run)
                sessions.touch(session, slot, time_ms)
            if loop.state.failure is not None:
                raise loop.state.failure  # whatever became of it: the answers rest on a failed read
        elif isinstance(decoded, Membership):
            self.membership = follow(self._store, self.membership, decoded)
        digest = self._digest.close(slot)
        if self._first_release.is_active:
            yield from self._first_release.end_slot(run)
            self._checkpoint = (slot if self.digest and not self.is_bare else BEFORE_LOG, self.digest)
        elif slot % self._sessions.options.digest_interval_slots == 0 and not self.is_bare:
            self._checkpoint = (slot, digest)
        self.applied_through = slot
        self._outcomes = run.outcomes

    def _decode(self, slot: Slot, value: bytes) -> SlotValue:
        """Bytes that are no value fill their slot and do nothing: they are chosen, and no replica may end over them."""
        try:
            decoded = decode_value(value)
        except MalformedValue as error:
            self.slots_malformed += 1
            self._log.warning("slot_malformed", slot=slot, bytes=len(value), reason=str(error))
            return NoOp()
        if not (self.is_bare and isinstance(decoded, Batch)):
            return decoded
        if self._has_seen_all and not self.genesis:  # a release before kept no word of what it passed over
            self._begin_life(value, decoded.time_ms)
        return NoOp()

    def strip(self) -> None:
        """No state is kept here any more, after no restart either."""
        self.is_bare, self._checkpoint = True, (BEFORE_LOG, b"")

    def _begin_life(self, first_batch: bytes, time_ms: int) -> None:
        """Where there was one before, perhaps days ago, no client could speak since: sessions are idle from here on."""
        if self.restored is not None:
            self._sessions.resume(time_ms)
        self.genesis, self.restored = begin_life(self._store, self.restored, first_batch)

    @property
    def commands_repeated(self) -> int:
        return self._door.commands_repeated

    @property
    def commands_applied(self) -> int:
        return self._loop.commands_applied

    @property
    def commands_failed(self) -> int:
        return self._loop.commands_failed

    # --- reads ---

    @property
    def misuse(self) -> str:
        """Empty, or the first call of the state machine that no state takes: a mistake in its code."""
        return self._loop.state.misuse or self._reading.misuse

    def query(self, request: bytes) -> bytes:
        """Answer a read from the state as it stands; what the state machine raises goes to the asker."""
        self._refuse_after_failure()
        assert self._under_way is None, "a read inside a slot would see a part of it"
        limit = fixed_stack.get_limit()
        try:
            return self._reading.read(lambda view: self._machine.query(view, request))
        except BaseException as error:
            if self._tracebacks is not None:
                fixed_stack.set_limit(limit)  # the query may have left too little stack for the logger
                self._tracebacks.log_query(error)
            raise

    def violations(self) -> list[str]:
        """What must never be and is, as the state machine sees it."""
        return self._reading.read(lambda view: _sentences(self._machine.violations(view)))

    @property
    def digest(self) -> bytes:
        """The running digest at ``applied_through``."""
        return self._digest.value

    def checkpoint(self) -> tuple[Slot, bytes]:
        """The newest slot at which digests are compared, and the digest there."""
        return self._checkpoint

    def settings_to_tell(self) -> bytes:
        """What a leader has to tell the log, as a submission: those of sessions, if others are in force; or empty."""
        return b"" if self.is_bare else self._first_release.switch_entry() or self._door.settings_to_tell()

    def is_open(self, session: int, key: bytes) -> bool | None:
        """Whether there is this session; None: the slot that opens it was not applied here."""
        is_known = not self.is_bare and session >> OFFSET_BITS <= self.applied_through
        return self._sessions.find(session, key) is not None if is_known else None

    @property
    def sessions_open(self) -> int:
        return len(self._sessions)

    @property
    def sessions_expired(self) -> int:
        return self._sessions.expired

    # --- flush ---

    def note_safe(self, safe: Safe) -> None:
        """Something more of this cluster is kept outside it; remembered with the next flush."""
        self.safe, self._has_news = self.safe.joined(safe, self.applied_through), True  # so there is something to flush
        write_safe(self._store, self.safe)

    @property
    def is_flushed(self) -> bool:
        """Whether everything that is known here is durable."""
        return self.applied_through == self._store.durable_through and not self._has_news

    @property
    def unflushed_keys(self) -> int:
        """Changed keys that no flush has set aside yet; what was written in bulk counts by its bytes."""
        return self._store.unflushed_keys + self._loop.unflushed_bytes // BYTES_A_KEY

    def begin_flush(self) -> bool:
        """Set everything applied so far aside to be made durable; False while an earlier flush or a slot is under way.

        Raises ``StorageError`` if a slot is half applied: no part of it may become durable.
        """
        self._refuse_after_failure()
        if self._is_flushing or self._under_way is not None:
            return False
        if self.is_bare:
            self._store.put_record(BARE_KEY, b"1")
        self._door.write_settings()
        write_meta(self._store, Meta(self.applied_through, self.log_time_ms, self.digest, *self._checkpoint))
        self._is_flushing, self._has_news = (
            self._store.begin_flush(self.applied_through, _records_of(self._sessions)),
            False,
        )
        if self._is_flushing:
            self._loop.unflushed_bytes = 0
        return self._is_flushing

    def flush(self) -> None:
        """Make what was set aside durable; may run in another thread beside applying and reading."""
        self._store.flush()

    def end_flush(self) -> None:
        """The flush is done; on the owner's thread."""
        self._store.end_flush()
        self._is_flushing = False

    @property
    def durable_through(self) -> Slot:
        """Where the state would stand after a crash now."""
        return self._store.durable_through


def _stored_sessions(store: StateStore) -> Iterator[tuple[int, bytes]]:
    return (
        (int.from_bytes(key[len(SESSION_PREFIX) :], "big"), data) for key, data in store.scan_records(SESSION_PREFIX)
    )


def _records_of(sessions: Sessions) -> Iterator[tuple[bytes, bytes | None]]:
    return ((SESSION_PREFIX + number.to_bytes(8, "big"), data) for number, data in sessions.take_changes())


def _half_applied(applied_through: int, failure: BaseException) -> StorageError:
    return StorageError(
        f"slot {applied_through + 1} is half applied in memory since applying it failed ({failure}); this process must "
        "end, and applies it again from the log when it starts"
    )


def _sentences(found: object) -> list[str]:
    if isinstance(found, str) or not isinstance(found, Iterable):
        raise TypeError(f"violations of a state machine gives sentences, not a {type(found).__name__}")
    return list(found)
