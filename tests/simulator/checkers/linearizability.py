"""Records the clients' history, and checks that it respects real time. ``judge`` compares it with the log at the end.

An operation that started after another one finished must have a later log position. So the check of linearizability
needs no search.
"""

from collections import Counter
from collections.abc import Iterable
from typing import assert_never

import attrs

from replog.client.core.reads import Read
from replog.client.pending_submits import Call, Receipt
from replog.errors import (
    CommandFailed,
    CommandTooLarge,
    OutcomeUnknown,
    Overloaded,
    SessionExpired,
    StorageFull,
    Unavailable,
)
from replog.paxos.ballot import Slot

from .protocol import Violation, ViolationFound
from .session_model import Place
from .watches import WatchRecord

ATTEMPTS_PER_S_MAX = 100
"""The retry rate limit for one client. It is higher than a client needs to follow redirects between nodes."""
LATE_S_MAX = 0.06
"""How long after its deadline a call may finish. Clients check deadlines every ``ClientOptions.watch_interval_s``."""


@attrs.define(eq=False)
class Acknowledged:
    """A command whose result a client has received."""

    session: int
    sequence: int
    payload: bytes
    place: Place
    reply: bytes
    is_failed: bool
    """Whether the command failed. If so, ``reply`` is the error text, which may differ between replicas."""


@attrs.define(eq=False)
class Answered:
    """A read whose result a client has received."""

    request: bytes
    applied_through: Slot
    answer: bytes
    is_failed: bool = False
    """Whether the query failed. If so, ``answer`` is the error text."""


class History:
    """The requests of all clients and the results that they received."""

    def __init__(self) -> None:
        self.acknowledged: list[Acknowledged] = []
        self.answered: list[Answered] = []
        self.watched: list[WatchRecord] = []
        self.not_done: set[bytes] = set()
        """The commands that were reported to their callers as definitely not applied."""
        self._unknown: list[tuple[Call, int, list[object]]] = []
        """The calls that ended with an unknown outcome, each with its session and the results known at that time."""
        self.forged: set[bytes] = set()
        """The commands that adversaries sent in other clients' sessions, and submissions that no client may make."""
        self._highest: Place = (0, 0)
        self._retries: Counter[tuple[int, int]] = Counter()

    @property
    def floor(self) -> Place:
        """The highest log position that any client has observed. An operation that starts now must observe it too."""
        return self._highest

    def on_again(self, client: int, now_s: float) -> None:
        """Count a reconnect or resend, and check the client's retry rate."""
        second = (client, int(now_s))
        self._retries[second] += 1
        if self._retries[second] > ATTEMPTS_PER_S_MAX:
            raise ViolationFound(
                Violation("bounded retries", f"client {client} tries again {self._retries[second]} times in a second")
            )

    def on_call_ended(self, call: Call, session: int, floor: Place, now_s: float) -> None:
        """Record the outcome of a client's submit call and check the guarantees that its caller relies on.

        A command with a result ran at the reported log position. That position is after ``floor``, the highest one that
        any client had observed when the call started. A command reported as not applied never runs. The call ends by
        its deadline.
        """
        self._check_deadline(call.deadline_s, now_s)
        self._acknowledge(call, session, range(len(call.payloads)), floor)
        missing = call.results.count(None)
        match call.error:
            case None | CommandFailed():
                if missing:
                    raise ViolationFound(Violation("whole answers", f"{call.payloads} ended with {call.results}"))
            case Unavailable() | Overloaded() | StorageFull() | CommandTooLarge():
                if missing < len(call.payloads):
                    raise ViolationFound(Violation("whole answers", f"not done, but {call.results}: {call.error}"))
                self.not_done.update(call.payloads)
            case OutcomeUnknown() | SessionExpired():
                self._unknown.append((call, session, list(call.results)))
            case error:
                raise ViolationFound(Violation("whole answers", f"a well-behaved client received {error!r}"))

    def _acknowledge(self, call: Call, session: int, indexes: Iterable[int], floor: Place) -> None:
        """Record the results of a call's commands at ``indexes``, and check that they ran in the call's order."""
        before: Place = (0, 0)
        for index in indexes:
            match call.results[index]:
                case Receipt(reply, slot, offset):
                    is_failed = False
                case CommandFailed(text=text, slot=slot, offset=offset):
                    is_failed = True
                    reply = text.encode()
                case None:
                    continue
                case unexpected:
                    assert_never(unexpected)
            place = (slot, offset)
            if place <= before:
                raise ViolationFound(Violation("real time order", f"{call.payloads} ran at {place} after {before}"))
            before = place
            sequence = call.first_sequence + index
            payload = call.payloads[index]
            self.on_acknowledged(Acknowledged(session, sequence, payload, place, reply, is_failed), floor)

    def on_read_ended(self, read: Read, floor: Place, now_s: float) -> None:
        """Record a finished read, and check that it met its deadline and has a result or an ``Unavailable`` error."""
        self._check_deadline(read.deadline_s, now_s)
        is_failed = isinstance(read.error, CommandFailed)
        if read.answer is not None and read.answer.applied_through < read.min_slot:
            found = f"a client's read of slot {read.min_slot} ended with slot {read.answer.applied_through}"
            raise ViolationFound(Violation("min slot", found))
        if read.answer is not None and (read.error is None or is_failed):
            answered = Answered(read.request, Slot(read.answer.applied_through), read.answer.reply, is_failed)
            self.on_answered(answered, None if read.is_stale else floor)
        elif not isinstance(read.error, Unavailable):
            raise ViolationFound(Violation("whole answers", f"a read ended with {read.error!r}"))

    def _check_deadline(self, deadline_s: float, now_s: float) -> None:
        if now_s > deadline_s + LATE_S_MAX:
            raise ViolationFound(
                Violation("deadlines", f"a call with its deadline at {deadline_s:.3f} s ended at {now_s:.3f} s")
            )

    def take_late(self) -> None:
        """Add the results that arrived after their calls had ended, so that they are checked too."""
        for call, session, known in self._unknown:
            late = [index for index, result in enumerate(call.results) if result is not None and known[index] is None]
            self._acknowledge(call, session, late, (0, 0))

    def on_acknowledged(self, operation: Acknowledged, floor: Place) -> None:
        """Record a command's result, and check that it ran after every operation that finished before it started.

        ``floor`` is the highest log position that any client had observed when the command started.
        """
        if operation.place <= floor:
            raise ViolationFound(
                Violation(
                    "real time order",
                    f"a command answered at {operation.place} was asked after {floor} had been answered",
                )
            )
        self._highest = max(self._highest, operation.place)
        self.acknowledged.append(operation)

    def on_forged(self, payload: bytes) -> None:
        """Record a malicious client's forged command or submission, so that the final check can verify its refusal."""
        self.forged.add(payload)

    def on_answered(self, read: Answered, floor: Place | None) -> None:
        """Record a read's result, and check that it reflects every operation that finished before the read started.

        ``floor`` is the highest log position that any client had observed by then. It is None for a stale read, which
        need not be up to date.
        """
        if floor is not None:
            if read.applied_through < floor[0]:
                raise ViolationFound(
                    Violation(
                        "linearizable read",
                        f"a read answered from slot {read.applied_through} began after {floor} had been answered",
                    )
                )
            self._highest = max(self._highest, (read.applied_through, 0))
        self.answered.append(read)
