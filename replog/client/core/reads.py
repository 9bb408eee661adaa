"""Reads, and questions to the connected node: whatever may be asked again as often as it takes. Without I/O or a clock.

A read that a node refuses, or that nobody answers, goes to the next node or waits for the next attempt; only its
deadline ends it.

Whoever got no answer to a command asks whether it was done, and the client is still sending it. So a linearizable read
is held back until every command whose caller has gone is answered, or can't be done any more: else "not done" would be
true, and done after it.
"""

from __future__ import annotations

import math
import random as random_module
from collections import deque
from collections.abc import Callable, Iterator
from typing import Any, Final, NamedTuple

from replog.client.arguments import too_large
from replog.client.options import ClientOptions
from replog.client.waiters import Parked
from replog.errors import ClusterReplaced, CommandFailed, NotAllowed, OutcomeUnknown, Refused, ReplogError, Unavailable
from replog.paxos.effects import Refusal
from replog.wire.client_messages import (
    NOT_ALLOWED,
    REPLACED,
    REQUESTS_MAX,
    ChangeMembersAnswer,
    ChangeMembersRequest,
    ClientMessage,
    Query,
    QueryAnswers,
    QueryRefused,
    RequestRefused,
    Status,
    StatusRequest,
    TransferAnswer,
    TransferRequest,
)

from .queues import Place
from .retry import Backoff, Retry
from .session_identity import COMMAND_ENVELOPE_BYTES

_ALL: Final = (2**63, 0)
_REFUSALS: Final[dict[str, type[Refused]]] = {NOT_ALLOWED: NotAllowed, REPLACED: ClusterReplaced}
"""By their codes; any other one is just that."""
QUERY_BYTES = 2**16
"""Reads that wait together travel in messages of about this size."""


class Answer(NamedTuple):
    """What a read brought back.

    Parameters
    ----------
    reply: the state machine's answer.
    applied_through: the last slot that the state it was read from had run.
    """

    reply: bytes
    applied_through: int


class Asked(Parked):
    """What somebody waits for, until a deadline."""

    __slots__ = ("deadline_s", "error")

    def __init__(self, deadline_s: float) -> None:
        self.waiter = None
        self.deadline_s = deadline_s
        self.error: ReplogError | None = None

    def ended(self, why: str, kind: type[ReplogError]) -> ReplogError:
        """What it ends with where nobody answers; ``kind`` says that nothing was done."""
        return kind(why)

    def leave(self, raise_cancel: object = None) -> Any:
        """Nobody waits for it: its time is over."""
        self.deadline_s = -math.inf
        return super().leave(raise_cancel)


class Read(Asked):
    """One read of one caller."""

    __slots__ = ("answer", "behind", "is_stale", "request")

    def __init__(self, request: bytes, deadline_s: float, *, is_stale: bool) -> None:
        super().__init__(deadline_s)
        self.request = request
        self.is_stale = is_stale
        self.behind: Place = (0, 0)
        """It is asked when this command of the same client has been answered."""
        self.answer: Answer | None = None


Asking = StatusRequest | TransferRequest | ChangeMembersRequest
Answering = Status | TransferAnswer | ChangeMembersAnswer


class Question(Asked):
    """A question to whatever node is connected, or to the leader. ``after``: the same one, refused for the moment."""

    __slots__ = ("answer", "is_doubtful", "is_sent", "message")

    def __init__(self, message: Asking, deadline_s: float, after: Question | None = None) -> None:
        super().__init__(deadline_s)
        self.message = message
        self.is_sent = False
        """Over the link that there is."""
        self.is_doubtful: bool = after is not None and after.is_doubtful
        """Sent over an earlier one, and whether it was heard there is not known."""
        self.answer: Answering | None = None

    def ended(self, why: str, kind: type[ReplogError]) -> ReplogError:
        """A request that a leader may have heard may be done yet, unless it only asks."""
        if (self.is_sent or self.is_doubtful) and not self._only_asks:
            return OutcomeUnknown.of_request(f"it was asked for and may be done: {why}")
        return kind(why)

    def refused(self, error: ReplogError) -> ReplogError:
        """What a refusal means: nothing for another leader that was asked before it, over a link that was lost."""
        if self.is_doubtful and not self._only_asks:
            return OutcomeUnknown.of_request(f"it was asked for over a link that was lost, and may be done: {error}")
        return error

    @property
    def _only_asks(self) -> bool:
        return isinstance(self.message, StatusRequest) or getattr(self.message, "is_dry_run", False)


class Reads:
    """Everything asked and not answered.

    Parameters
    ----------
    wake: called with each read or question that is over.
    random: of the pauses between attempts.
    """

    def __init__(self, wake: Callable[[Asked], None], options: ClientOptions, random: random_module.Random) -> None:
        self._wake = wake
        self._stale: deque[Read] = deque()
        self._linearizable: deque[Read] = deque()
        self._sent: dict[int, Read] = {}
        self._sent_bytes = 0
        self._sent_bytes_max = options.in_flight_bytes_max
        self._questions: dict[int, Question] = {}
        self._retry = Retry(Backoff(options.retry_first_s, options.retry_max_s, random))
        self._retry_stale = Retry(Backoff(options.retry_first_s, options.retry_max_s, random))
        """Whether anybody leads is nothing to them."""
        self._next_id = 1
        self._next_deadline_s = math.inf
        """As in ``Callers``."""

    @property
    def has_work(self) -> bool:
        """Whether anybody waits for an answer."""
        return bool(self._sent or self._linearizable or self._stale or self._questions)

    @property
    def deadline_s(self) -> float:
        """When there will be something to send although nothing happens before; infinite if never."""
        stale_at_s = self._retry_stale.at_s if self._stale else math.inf
        return min(stale_at_s, self._retry.at_s) if self._linearizable or self._questions else stale_at_s

    def take_id(self, count: int = 1) -> int:
        first = self._next_id
        self._next_id += count
        return first

    def limit(self, submission_bytes_max: float) -> None:
        """See ``ClientSession.limit``."""
        request_bytes_max = submission_bytes_max - COMMAND_ENVELOPE_BYTES
        for reads in (self._stale, self._linearizable):
            for read in [read for read in reads if len(read.request) > request_bytes_max]:
                reads.remove(read)
                read.error = too_large(read.request, "a query", request_bytes_max)
                self._wake(read)

    def add(self, read: Read) -> None:
        self._next_deadline_s = min(self._next_deadline_s, read.deadline_s)
        (self._stale if read.is_stale else self._linearizable).append(read)

    def _put_back(self, read: Read) -> None:
        """Before those that were never sent: they may have to wait."""
        (self._stale if read.is_stale else self._linearizable).appendleft(read)

    def forsake(self) -> None:
        """Whoever waited for one was cancelled: it ends with the next look."""
        self._next_deadline_s = -math.inf

    def ask(self, question: Question) -> None:
        self._next_deadline_s = min(self._next_deadline_s, question.deadline_s)
        self._questions[question.message.request] = question

    def forget(self, question: Question) -> None:
        self._questions.pop(question.message.request, None)

    def is_held(self, answered_below: Place) -> bool:
        """Whether the next one waits for a command of the same client."""
        return bool(self._linearizable) and self._linearizable[0].behind >= answered_below

    def end_held(self, answered_below: Place) -> None:
        """End those that wait for a command of which no node will tell this client what became."""
        told = (
            "a command of this client that was given up may be done yet: its session was opened under another name, "
            "which this client had then, so it can't end it. Make a new client."
        )
        self._end(
            lambda each: isinstance(each, Read) and not each.is_stale and each.behind >= answered_below, told, Refused
        )

    # --- what to send ---

    def take(self, now_s: float, answered_below: Place = (0, 1), *, is_accepting: bool) -> list[ClientMessage]:
        """What may be sent now; what only a leader answers, only to a node that is believed to be one.
        ``answered_below``: of the client's commands."""
        messages: list[ClientMessage] = []
        if self._stale and self._retry_stale.may_send(now_s):
            messages += self._queries(self._stale, _ALL, is_stale=True)
        if (self._linearizable or self._questions) and (not self._retry.is_troubled or self._retry.may_send(now_s)):
            messages += self._unsent_questions(is_accepting=is_accepting)
            if is_accepting:
                messages += self._queries(self._linearizable, answered_below, is_stale=False)
        return messages

    def _unsent_questions(self, *, is_accepting: bool) -> Iterator[ClientMessage]:
        for question in self._questions.values():
            if not question.is_sent and (is_accepting or isinstance(question.message, StatusRequest)):
                question.is_sent = True
                yield question.message

    def _queries(self, reads: deque[Read], answered_below: Place, *, is_stale: bool) -> Iterator[Query]:
        """The rest follows when some of them are answered: a link takes only so much."""
        while reads and reads[0].behind < answered_below and self._sent_bytes < self._sent_bytes_max:
            together = [reads.popleft()]
            together_bytes = len(together[0].request)
            while (
                reads
                and reads[0].behind < answered_below
                and together_bytes < QUERY_BYTES
                and len(together) < REQUESTS_MAX
            ):
                together.append(reads.popleft())
                together_bytes += len(together[-1].request)
            self._sent_bytes += together_bytes
            first = self.take_id(len(together))
            self._sent.update(enumerate(together, first))
            yield Query(first, is_stale, [read.request for read in together])

    def on_disconnected(self) -> None:
        """Nothing that was asked there will be answered."""
        sent, self._sent, self._sent_bytes = self._sent, {}, 0
        for read in reversed(sent.values()):
            self._put_back(read)
        for question in self._questions.values():
            question.is_doubtful, question.is_sent = question.is_doubtful or question.is_sent, False

    # --- what comes back ---

    def on_leads(self, now_s: float) -> None:
        """The node says that it leads: what it did not answer is asked again, less and less often where it says so and
        answers nothing all the same."""
        self.on_disconnected()
        self._retry.hurry(now_s)

    def on_answers(self, message: QueryAnswers) -> None:
        failed = frozenset(message.failed)
        wake, sent = self._wake, self._sent
        is_from_leader = False
        for position, answer in enumerate(message.answers):
            read = sent.pop(message.first_id + position, None)
            if read is None:
                continue
            self._sent_bytes -= len(read.request)
            if position in failed:
                read.error = query_failed(answer)
            read.answer = Answer(answer, message.applied_through)
            is_from_leader = not read.is_stale
            wake(read)
        if self._retry_stale.is_troubled and not is_from_leader:
            self._retry_stale.succeed()
        if is_from_leader and self._retry.is_troubled:
            self._retry.succeed()

    def on_refused(self, message: QueryRefused, now_s: float) -> None:
        """Not answered, and asked again: of another leader, or after a pause. Who lacks the role is told so."""
        for number in reversed(range(message.first_id, message.first_id + message.count)):
            read = self._sent.pop(number, None)
            if read is None:
                continue
            self._sent_bytes -= len(read.request)
            if message.code == NOT_ALLOWED:
                read.error = refused(message)
                self._wake(read)
            else:
                self._put_back(read)
                if read.is_stale:
                    self._retry_stale.pause(now_s)
                elif message.code != Refusal.NOT_LEADER.value:
                    self._retry.pause(now_s)

    def on_reply(self, message: Answering | RequestRefused) -> None:
        """A node has answered a question; one that does not lead has only said so."""
        question = self._questions.get(message.request)
        if question is None:
            return
        if isinstance(message, RequestRefused) and message.code == Refusal.NOT_LEADER.value:
            question.is_sent = False
            return
        del self._questions[message.request]
        if isinstance(message, RequestRefused):
            question.error = refused(message)
        else:
            question.answer = message
        self._wake(question)

    # --- ends ---

    def end_overdue(self, now_s: float, situation: Callable[[], str]) -> None:
        """End what was asked and not answered by its deadline; ``situation`` says why, for a person."""
        if now_s < self._next_deadline_s:
            return
        asked = self._asked()
        self._next_deadline_s = min((each.deadline_s for each in asked if each.deadline_s > now_s), default=math.inf)
        if any(each.deadline_s <= now_s for each in asked):
            self._end(lambda each: each.deadline_s <= now_s, f"no answer in time. {situation()}")

    def end_all(self, why: str, kind: type[ReplogError] = Unavailable) -> None:
        """End everything: nobody sends it any more."""
        self._end(lambda _: True, f"no answer, because {why}.", kind)

    def _end(self, is_over: Callable[[Asked], bool], told: str, kind: type[ReplogError] = Unavailable) -> None:
        for asked in self._asked():
            if is_over(asked):
                asked.error = asked.ended(told, kind)
                self._wake(asked)
        self._sent = {number: read for number, read in self._sent.items() if read.error is None}
        self._sent_bytes = sum(len(read.request) for read in self._sent.values())
        self._questions = {number: asked for number, asked in self._questions.items() if asked.error is None}
        self._stale = deque(read for read in self._stale if read.error is None)
        self._linearizable = deque(read for read in self._linearizable if read.error is None)

    def _asked(self) -> list[Asked]:
        return [*self._sent.values(), *self._stale, *self._linearizable, *self._questions.values()]


def refused(message: QueryRefused | RequestRefused) -> ReplogError:
    """What a refusal that no pause helps against is for whoever asked."""
    return _REFUSALS.get(message.code, Refused)(message.reason)


def query_failed(text: bytes) -> CommandFailed:
    """What a query that raised on the node is for whoever asked."""
    told = text.decode(errors="replace")
    return CommandFailed(f"the query failed in the state machine: {told}", text=told)
