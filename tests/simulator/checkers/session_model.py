"""An independent model of client sessions, which computes the messages that each slot must send to clients.

The final log replay uses the same ``Applier`` as the replicas, so it cannot detect a bug that all of them share. This
model shares only message types with the ``Applier`` and never calls it. It does not model how many commands fit in a
slot, and takes that from the commands that the state machine received.
"""

from collections.abc import Iterable, Iterator, Mapping
from itertools import zip_longest
from typing import NamedTuple

import attrs
import msgspec

from replog.apply.execution.command_loop import Outcome
from replog.apply.outcomes import Replies, SequenceGap, SessionGone, SessionOpened
from replog.apply.sessions.session_table import SessionOptions
from replog.apply.submission_format import (
    CloseSession,
    Commands,
    OpenSession,
    SessionSettings,
    Submission,
    decode_submission,
)
from replog.paxos.ballot import Slot
from replog.paxos.values import Batch
from replog.service.calls.secret_arguments import is_blanked
from replog.state_machine import Command

from .violations import Violation

type Place = tuple[int, int]
type SessionOutput = tuple[object, ...]
"""A session key followed by one message, or by one command's reply, sent to that session's client."""


NEWCOMERS = 6
"""The number of sessions to open in the final check. It is more than half of a small session table."""


class Ran(NamedTuple):
    """A record of one executed command: the input that the state machine received, and its result."""

    command: Command
    reply: bytes
    is_failed: bool
    """Whether the command failed. If so, ``reply`` is empty, because error texts may differ between replicas."""


@attrs.define(eq=False)
class _Session:
    key: bytes
    used_ms: int
    ran: list[Ran] = attrs.Factory(list)
    """The session's executed commands, in sequence order starting at sequence number 1."""
    acknowledged_below: int = 1


class SessionModel:
    """The expected state of all open sessions of one log.

    Args:
        ran: The executed commands by log position. The caller fills it while it runs the state machine.
    """

    def __init__(self, ran: Mapping[Place, Ran]) -> None:
        usual = SessionOptions()
        self._sessions_max = usual.sessions_max
        self._idle_max_s = usual.session_idle_max_s
        """The default session limits, which apply until a log entry changes them."""
        self._ran = ran
        self._time_ms = 0
        self._offset = 0
        """The next command offset in the current slot."""
        self._open: dict[int, _Session] = {}
        """The open sessions by number, least recently used first."""

    def check(self, slot: Slot, batch: Batch, outcomes: Iterable[Outcome]) -> Iterator[Violation]:
        """Compare the outcomes of the next batch with the model's, and yield a violation for the first difference."""
        actual = list(self._one_by_one(outcomes))
        expected = list(self._expected(slot, batch, actual.copy()))
        for output, due in zip_longest(actual, expected, fillvalue="nothing"):
            if output != due:
                yield Violation("sessions", f"slot {slot} sends {output!s:.500}; expected {due!s:.500}")
                return

    def questions(self) -> Iterator[Batch]:
        """Yield extra batches that probe the session table after the simulation has ended.

        First each session resends the second half of its unacknowledged commands. Then new sessions are opened, the
        first of them repeatedly, to force evictions.
        """
        for number, session in self._open.items():
            last = len(session.ran)
            first = (session.acknowledged_below + last + 1) // 2
            if first <= last:
                payloads = [one.command.payload for one in session.ran[first - 1 :]]
                yield self._batch(Commands(number, first, session.acknowledged_below, payloads, session.key))
        names = (name for newcomer in range(1, NEWCOMERS) for name in (0, newcomer))
        yield self._batch(*(OpenSession(b"newcomer %07d" % name) for name in names))

    def _batch(self, *submissions: Submission) -> Batch:
        return Batch(self._time_ms, [msgspec.msgpack.encode(one) for one in submissions])

    def _one_by_one(self, outcomes: Iterable[Outcome]) -> Iterator[SessionOutput]:
        for key, message, _ in outcomes:
            if not isinstance(message, Replies):
                yield key, message
                continue
            if not message.session:
                continue  # a timer has no client
            for position, reply in enumerate(message.replies):
                ran = self._ran.get((message.slot, message.first_offset + position))
                is_failed = position in message.failed
                answer = None
                if ran is not None:
                    answer = Ran(ran.command, b"" if is_failed else reply, is_failed)
                yield key, message.session, message.first_sequence + position, answer

    def _expected(self, slot: Slot, batch: Batch, actual: list[SessionOutput]) -> Iterator[SessionOutput]:
        """Advance the model through a batch, and yield the outputs that the real session table must have given."""
        self._time_ms = max(self._time_ms, batch.time_ms)
        since_ms = self._time_ms - 1000 * self._idle_max_s
        self._open = {number: session for number, session in self._open.items() if session.used_ms >= since_ms}
        self._offset = 0
        for data in batch.submissions:
            while (given := self._ran.get((slot, self._offset))) is not None and given.command.is_timer:
                self._offset += 1  # a timer or a migration step has taken this offset
            match decode_submission(data):
                case Commands() as commands:
                    yield from self._answers(slot, commands, actual)
                case OpenSession(key):
                    yield key, SessionOpened(key, self._enter(key, slot << 20 | self._offset))
                    self._offset += 1
                case CloseSession(number, key):
                    if self._find(number, key):
                        del self._open[number]
                    yield key, SessionGone(number)
                case SessionSettings(sessions_max, idle_max_s):
                    self._sessions_max = sessions_max
                    self._idle_max_s = idle_max_s

    def _find(self, number: int, key: bytes) -> _Session | None:
        session = self._open.get(number)
        return session if session is not None and session.key == key else None

    def _use(self, number: int, session: _Session) -> None:
        session.used_ms = self._time_ms
        self._open.pop(number, None)
        self._open[number] = session

    def _enter(self, key: bytes, place: int) -> int:
        """Return the session number for ``key``, opening a session if there is none.

        If the table is full, evict another session that has run no command, or else the least recently used one.
        """
        for number, session in self._open.items():
            if session.key == key:
                self._use(number, session)
                return number
        self._use(place, _Session(key, self._time_ms))
        while len(self._open) > self._sessions_max:
            unused = [number for number, session in self._open.items() if not session.ran]
            evicted = unused[0] if unused[0] != place else next(iter(self._open))
            del self._open[evicted]
        return place

    def _answers(self, slot: Slot, asked: Commands, actual: list[SessionOutput]) -> Iterator[SessionOutput]:
        """Yield the expected replies to a submission of commands.

        Each command runs once, in order. A resent command gets its original reply, which may be dropped once the client
        has acknowledged it.
        """
        session = self._find(asked.session, asked.key)
        if session is None:
            yield asked.key, SessionGone(asked.session)
            return
        ran = session.ran
        if asked.first_sequence <= len(ran) + 1:
            acknowledged_below = min(asked.acknowledged_below, len(ran) + 1)
            for sequence, payload in enumerate(asked.payloads, asked.first_sequence):
                if sequence > len(ran):
                    given = self._ran.get((slot, self._offset))
                    if given is None or given.command.session != asked.session:
                        break
                    if (asked.key, SequenceGap(asked.session, sequence, asked.acknowledged_below)) in actual:
                        break  # it did not fit here, and a later submission in this slot ran it
                    if is_blanked(payload):
                        payload = given.command.payload
                    command = Command(payload, slot, self._offset, asked.session, self._time_ms, given.command.version)
                    ran.append(given._replace(command=command))
                    self._offset += 1
                answer = asked.key, asked.session, sequence, ran[sequence - 1]
                if sequence >= session.acknowledged_below or answer in actual:
                    yield answer
            session.acknowledged_below = max(session.acknowledged_below, acknowledged_below)
            self._use(asked.session, session)
        if len(ran) + 1 < asked.first_sequence + len(asked.payloads):
            gap = asked.key, SequenceGap(asked.session, len(ran) + 1, asked.acknowledged_below)
            if gap in actual:
                actual.remove(gap)
            yield gap
