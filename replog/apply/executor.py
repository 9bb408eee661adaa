"""Runs the commands of one submission: everything that is done per command is done here.

An exception out of ``apply``, whichever it is, is a reply like any other: the command's writes are dropped and its text
goes back. Only what is this process's own trouble is passed on: a lack of memory that other replicas may not have.

A command that leaves something behind in the interpreter, where the next one would see it, is the last of its run: a
decimal precision, another context variable, a recursion limit, the state itself in a variable that outlives it. The
Applier goes on in clean surroundings.

So is one that fails. What it has raised is let go of before anything else is done: it holds the frames it came from,
with all that they had in their hands. Kept, it would keep that memory too, and what ends with it could still write.

Never: let an exception out of a command reach the node; let how many are run at a time change what comes of it.
"""

from __future__ import annotations

import gc
from contextvars import Context
from sys import getrefcount
from typing import Final, NoReturn

from replog.errors import Lacking, error_text
from replog.paxos.ballot import Slot
from replog.process.resources import COMMAND_MEMORY_BYTES, has_memory
from replog.state_machine import Command, StateMachine
from replog.storage.state.interface import StateStore

from .digest import FOLDED_BYTES, FOLDED_WRITES, RunningDigest
from .fixed_stack import DIGITS, get_digits, get_limit, set_limit
from .limits import (
    FAILURE_BYTES_MAX,
    REPLIES_PIECE_BYTES,
    REPLY_BYTES_MAX,
    SLOT_COMMANDS_MAX,
    SLOT_REPLIES_BYTES_MAX,
    SLOT_WRITES_BYTES_MAX,
)
from .outcomes import Replies, SequenceGap, SessionGone, SessionOpened, SubmissionRefused
from .sessions import CachedReplies, Session, Sessions
from .state_access import StagedState
from .tracebacks import Trace, TracebackLog, capture

Told = Replies | SessionOpened | SessionGone | SequenceGap | SubmissionRefused
_forget_frames: Final = BaseException.with_traceback
_OF_THE_MOMENT: Final = (MemoryError, RecursionError)
Outcome = tuple[bytes, Told, int]
"""What applying a slot told whoever submitted under a key: key, message, and at least the bytes of its replies."""


class SlotRun:
    """What one slot has run and told so far; it has room for so much and no more (``limits``)."""

    __slots__ = (
        "digest",
        "failed",
        "is_full",
        "offset",
        "outcomes",
        "replies",
        "replies_bytes",
        "slot",
        "weight",
        "written_bytes",
    )

    def __init__(self, slot: Slot, digest: RunningDigest) -> None:
        self.slot = slot
        self.offset = 0
        self.replies_bytes = 0
        self.written_bytes = 0
        """As far as they were counted, which is when they are many."""
        self.outcomes: list[Outcome] = []
        self.replies: list[bytes] = []
        """Of one session, not told yet, with the positions of those that failed and what they weigh."""
        self.failed: list[int] = []
        self.weight = 0
        self.digest = digest
        self.is_full = False
        """With replies, whosever they are, or with what was written."""

    @property
    def room(self) -> int:
        """How many commands may still be run; an opened session takes a place, too."""
        return 0 if self.is_full else SLOT_COMMANDS_MAX - self.offset

    def tell(self, key: bytes, message: Told, weight: int = 0) -> None:
        self.outcomes.append((key, message, weight))
        self.digest.tell(key, message)
        self.add(weight)

    def add(self, weight: int) -> None:
        """So much more is told."""
        self.replies_bytes += weight
        self.is_full |= self.replies_bytes >= SLOT_REPLIES_BYTES_MAX

    def fold_writes(self) -> int:
        """Commands have written much: the digest lets go of it. Returns how many bytes it was."""
        size = self.digest.fold()
        self.written_bytes += size
        self.is_full |= self.written_bytes >= SLOT_WRITES_BYTES_MAX
        return size


def _refuse_reply(reply: bytes) -> NoReturn:
    """Raises ``TypeError`` or ``ValueError`` for what ``apply`` returned and is no reply."""
    if type(reply) is not bytes:
        raise TypeError(f"apply must return bytes, not {type(reply).__name__}")
    raise ValueError(f"a reply has at most {REPLY_BYTES_MAX:,} bytes, not {len(reply):,}")


def _has_memory() -> bool:
    """Whether the process can have as much memory as a command may take."""
    if has_memory(COMMAND_MEMORY_BYTES):
        return True
    gc.collect()  # a command may have left much of it in a cycle
    return has_memory(COMMAND_MEMORY_BYTES)


class CommandLoop:
    """The hot loop, and what it counts.

    Parameters
    ----------
    sessions: those that the commands are of.
    tracebacks: receives the traceback of each failed command; None captures none.
    """

    def __init__(
        self,
        machine: StateMachine,
        store: StateStore,
        state: StagedState,
        digest: RunningDigest,
        sessions: Sessions,
        tracebacks: TracebackLog | None = None,
    ) -> None:
        self._machine = machine
        self._store = store
        self.state = state
        """Each command's, as long as none keeps it."""
        self._is_state_kept = False
        self._digest = digest
        self._sessions = sessions
        self._tracebacks = tracebacks
        self.unflushed_bytes = 0
        """What was written and no flush has set aside yet, as far as it was counted."""
        self.commands_applied = 0
        self.commands_failed = 0
        self._run_again: tuple[Slot, int] | None = None
        """The place of the last command that has a second try."""
        self.enter(Context())

    def enter(self, context: Context) -> None:
        """From here on commands run in this context, which is empty."""
        self._context = context
        self._limit = 0
        if self._is_state_kept:
            self.state, self._is_state_kept = self.state.successor(), False

    def is_untidy(self) -> bool:
        """Whether a command has left something behind that the next one would see: it must not run before ``enter``."""
        return bool(self._context) or get_limit() != self._limit or self._is_state_kept

    def has_room(self, session: Session, run: SlotRun) -> bool:
        """Whether more may be run of a submission that was let in."""
        return run.room > 0 and session.room(self._sessions.options.replies_kept_max) > 0

    def run(self, session: Session, payloads: list[bytes], run: SlotRun, time_ms: int) -> int:
        """Run some commands of a submission, in order; ``finish`` follows its last ones.

        Returns how many it has run: fewer than there are if there is no room for more, or it ``is_untidy``.
        """
        apply, state, staged = self._machine.apply, self.state, self.state.staged
        store, digest, writes = self._store, self._digest, self._digest.writes
        slot, number, offset = run.slot, session.number, run.offset + len(run.replies)
        replies, weight = run.replies, run.weight
        context, first_offset, held = self._context, offset, getrefcount(self.state)
        limit = self._limit = get_limit()
        above = limit + 1
        failure: tuple[bytes, type[BaseException], Trace | None] | None = None
        for payload in payloads:
            try:
                reply = apply(state, Command(payload, slot, offset, number, time_ms))
                if type(reply) is not bytes or (size := len(reply)) > REPLY_BYTES_MAX:
                    _refuse_reply(reply)
            except BaseException as error:
                set_limit(above)  # it may have left too little to call anything, and more besides
                trace = self._capture(error, slot)
                _forget_frames(error, None)  # and no memory: an error in here would then never end
                failure = error_text(error, FAILURE_BYTES_MAX), type(error), trace  # its __class__ may raise
                break
            has_left_something = context or get_limit() != limit or get_digits() != DIGITS
            if has_left_something:
                set_limit(above)
            if staged:
                writes += staged.items()
                store.write(staged)
                staged.clear()
                if len(writes) >= FOLDED_WRITES:
                    self.unflushed_bytes += run.fold_writes()
            if state.is_untidy:
                digest.large_bytes += state.large_bytes
                if digest.large_bytes >= FOLDED_BYTES:
                    self.unflushed_bytes += run.fold_writes()
                state.forget()
            if getrefcount(self.state) != held:  # asked in the same words: 3.14 counts a local variable by where it is
                has_left_something = self._is_state_kept = True
            replies.append(reply)
            offset += 1
            weight += size
            if weight >= REPLIES_PIECE_BYTES:
                run.weight = weight
                self.finish(session, run)
                replies, weight = run.replies, 0
                if not self.has_room(session, run):
                    break
            if has_left_something or run.is_full:
                break
        run.weight = weight
        if failure is not None:
            offset += self._fail(session, run, offset, *failure)
            self._is_state_kept = getrefcount(self.state) != held
        return offset - first_offset

    def _capture(self, error: BaseException, slot: Slot) -> Trace | None:
        """Capture the traceback if this node logs the failures of the slot."""
        return capture(error) if self._tracebacks is not None and self._tracebacks.covers(slot) else None

    def _fail(
        self, session: Session, run: SlotRun, offset: int, text: bytes, kind: type[BaseException], trace: Trace | None
    ) -> int:
        """Undo what the command at this place has done, and keep its error's text as its reply.

        Returns how many commands are done by that: 0 if it is to be run again. A lack of memory may have been the
        moment's, and code that has seldom run takes more of the stack than later: run again, the command succeeds as it
        does on the other replicas. If it fails again where there is as much as a command may take, it fails there, too.

        Raises ``Lacking`` if there is less: the command may succeed on the others.
        """
        self.state.staged.clear()
        self.state.forget()
        if issubclass(kind, MemoryError) and not _has_memory():
            raise Lacking(
                f"a command of slot {run.slot} found too little memory, and this process can't have the "
                f"{COMMAND_MEMORY_BYTES:,} bytes that each may take. Others may have run it, so it is not answered "
                "here: give the process more memory (LimitAS, MemoryMax, ulimit -v), or the machine, then start "
                "again."
            )
        if issubclass(kind, _OF_THE_MOMENT) and self._run_again != (run.slot, offset):
            self._run_again = (run.slot, offset)
            return 0
        if trace is not None and self._tracebacks is not None:
            self._tracebacks.add_command(trace, run.slot, offset)
        run.failed.append(len(run.replies))
        run.replies.append(text)
        run.weight += FAILURE_BYTES_MAX
        if run.weight >= REPLIES_PIECE_BYTES:
            self.finish(session, run)
        return 1

    def finish(self, session: Session, run: SlotRun) -> None:
        """Keep and tell the replies since the last time."""
        replies, failed, weight = run.replies, run.failed, run.weight
        if not replies:
            return
        run.replies, run.failed, run.weight = [], [], 0
        slot, offset, first_sequence, count = run.slot, run.offset, session.last_sequence + 1, len(replies)
        session.keep(CachedReplies(first_sequence, slot, offset, replies, failed, weight))
        message = Replies(session.number, first_sequence, slot, offset, replies, failed)
        run.outcomes.append((session.key, message, weight))
        self._digest.tell_replies(message)
        run.add(weight)
        run.offset = offset + count
        self.commands_applied += count
        if failed:
            self.commands_failed += len(failed)
