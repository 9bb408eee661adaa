"""What each slot tells its clients, worked out a second time, from nothing but the log and what the state machine did.

The replay of the log runs the Applier that the replicas run, so a mistake that it makes everywhere alike would be
judged by itself. This model shares the words with it and no line of code. It does not know how many commands find room
in a slot: that it takes from the state machine, which was given so many.

Never: ask the Applier.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from itertools import zip_longest
from typing import NamedTuple

import attrs
import msgspec

from replog.apply.executor import Outcome
from replog.apply.outcomes import Replies, SequenceGap, SessionGone, SessionOpened
from replog.apply.sessions import SessionOptions
from replog.apply.submissions import CloseSession, Commands, OpenSession, SessionSettings, Submission, decode_submission
from replog.paxos.ballot import Slot
from replog.paxos.values import Batch
from replog.state_machine import Command

from .violations import Violation

Place = tuple[int, int]
Told = tuple[object, ...]
"""A key and what was told under it; answers one by one."""


NEWCOMERS = 6
"""More than half of the places in a small table."""


class Ran(NamedTuple):
    """A command, as the state machine was given it, and what came of it."""

    command: Command
    reply: bytes
    is_failed: bool
    """Then there is no reply: an error's text may differ between replicas."""


@attrs.define(eq=False)
class _Session:
    key: bytes
    used_ms: int
    ran: list[Ran] = attrs.Factory(list)
    """By sequence number, the first of which is 1."""
    acknowledged_below: int = 1


class SessionModel:
    """All open sessions of one log.

    Parameters
    ----------
    ran: by place; filled by whoever runs the state machine.
    """

    def __init__(self, ran: Mapping[Place, Ran]) -> None:
        usual = SessionOptions()
        self._sessions_max, self._idle_max_s = usual.sessions_max, usual.session_idle_max_s
        """In force until the log says others."""
        self._ran = ran
        self._time_ms = 0
        self._offset = 0
        """The next place in the slot."""
        self._open: dict[int, _Session] = {}
        """Least recently used first."""

    def check(self, slot: Slot, batch: Batch, outcomes: Iterable[Outcome]) -> Iterator[Violation]:
        """Hold what the next batch told against what it has to tell."""
        told = list(self._one_by_one(outcomes))
        expected = list(self._expected(slot, batch, told.copy()))
        for said, due in zip_longest(told, expected, fillvalue="nothing"):
            if said != due:
                yield Violation("sessions", f"slot {slot} tells {said!s:.500}; by the log it is {due!s:.500}")
                return

    def questions(self) -> Iterator[Batch]:
        """What is asked when a life is over, to see more of what it has left than its clients did.

        Each client asks again from the middle of what it was last answered. Then others come, the first of them again
        and again, until somebody has to go.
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

    def _one_by_one(self, outcomes: Iterable[Outcome]) -> Iterator[Told]:
        for key, message, _ in outcomes:
            if not isinstance(message, Replies):
                yield key, message
                continue
            for position, reply in enumerate(message.replies):
                ran = self._ran.get((message.slot, message.first_offset + position))
                is_failed = position in message.failed
                answer = ran and Ran(ran.command, b"" if is_failed else reply, is_failed)
                yield key, message.session, message.first_sequence + position, answer

    def _expected(self, slot: Slot, batch: Batch, told: list[Told]) -> Iterator[Told]:
        time_ms = self._time_ms = max(self._time_ms, batch.time_ms)
        since_ms = time_ms - 1000 * self._idle_max_s
        self._open = {number: session for number, session in self._open.items() if session.used_ms >= since_ms}
        self._offset = 0
        for data in batch.submissions:
            match decode_submission(data):
                case Commands() as commands:
                    yield from self._answers(slot, commands, told)
                case OpenSession(key):
                    yield key, SessionOpened(key, self._enter(key, slot << 20 | self._offset))
                    self._offset += 1
                case CloseSession(number, key):
                    if self._find(number, key):
                        del self._open[number]
                    yield key, SessionGone(number)
                case SessionSettings(sessions_max, idle_max_s):
                    self._sessions_max, self._idle_max_s = sessions_max, idle_max_s

    def _find(self, number: int, key: bytes) -> _Session | None:
        session = self._open.get(number)
        return session if session is not None and session.key == key else None

    def _use(self, number: int, session: _Session) -> None:
        session.used_ms = self._time_ms
        self._open.pop(number, None)
        self._open[number] = session

    def _enter(self, key: bytes, place: int) -> int:
        """The number of the key's session. Where a new one is too many another goes: one that has run nothing, or else
        the least recently used one."""
        for number, session in self._open.items():
            if session.key == key:
                self._use(number, session)
                return number
        self._use(place, _Session(key, self._time_ms))
        while len(self._open) > self._sessions_max:
            unused = [number for number, session in self._open.items() if not session.ran]
            del self._open[unused[0] if unused[0] != place else next(iter(self._open))]
        return place

    def _answers(self, slot: Slot, asked: Commands, told: list[Told]) -> Iterator[Told]:
        """Each command is run once, in order; asked for again it has the answer that it had, until the client has
        acknowledged that: then it may be gone."""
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
                    if (asked.key, SequenceGap(asked.session, sequence, asked.acknowledged_below)) in told:
                        break  # there was no room for it yet: a later submission of this slot has run it
                    command = Command(payload, slot, self._offset, asked.session, self._time_ms)
                    ran.append(given._replace(command=command))
                    self._offset += 1
                answer = asked.key, asked.session, sequence, ran[sequence - 1]
                if sequence >= session.acknowledged_below or answer in told:
                    yield answer
            session.acknowledged_below = max(session.acknowledged_below, acknowledged_below)
            self._use(asked.session, session)
        if len(ran) + 1 < asked.first_sequence + len(asked.payloads):
            gap = asked.key, SequenceGap(asked.session, len(ran) + 1, asked.acknowledged_below)
            if gap in told:
                told.remove(gap)
            yield gap
