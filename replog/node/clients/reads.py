"""Reads that clients wait for: until a leader has confirmed them, until their slot is applied, until their turn comes.

Everybody's reads are answered in turns, so one who asks for much does not keep the others waiting.

Never: let a query that fails reach anybody but its asker.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from typing import Protocol

import attrs

from replog.histogram import Histogram
from replog.node.interface.authorization import Caller
from replog.node.interface.client_link import ClientLink, NodePosition
from replog.paxos.effects import ReadReady, Refusal
from replog.wire.client_messages import NodeMessage, Query, QueryAnswers, QueryRefused

from .fair_queue import FairQueue
from .quotas import MemoryQuota
from .refusals import REASONS

ANSWERS_BYTES_MAX = 4 * 2**20
"""Answers to reads that wait on one link; the rest is asked for when they have been taken."""
ANSWERS_A_TURN_BYTES = 8 * 2**20
"""Answers to reads that are made before those there are have left, or are waited for (``net.memory_budget``)."""
_REQUEST_BYTES = 64
"""About what a request takes in memory beside its bytes."""
_REQUEST_COST = 100
"""Of what a query costs beside its bytes; one without requests has an answer, too."""

Answer = Callable[[bytes], tuple[bytes, bool]]
"""See ``queries.answer_query``."""


class Speaker(Protocol):
    """Whoever tells clients something: ``clients.Clients``."""

    def is_here(self, link: ClientLink) -> bool: ...

    def say(self, link: ClientLink, message: NodeMessage, weight_bytes: int = 0) -> None: ...

    def say_not_leader(self, link: ClientLink) -> None: ...

    def attempt(self, link: ClientLink, serve: Callable[..., int], *arguments: object) -> int | None: ...


def size_of_requests(message: Query) -> int:
    """In memory, where small ones take far more than on the wire."""
    return sum(map(len, message.requests)) + _REQUEST_BYTES * len(message.requests)


@attrs.define(eq=False)
class _Asked:
    """Reads of one message, and how many of them have been answered."""

    caller: Caller
    message: Query
    weight_bytes: int
    asked_at_s: float = 0.0
    answered: int = 0

    @property
    def cost(self) -> int:
        return self.weight_bytes + _REQUEST_COST * max(1, len(self.message.requests) - self.answered)


class ClientReads:
    """All reads that are not answered.

    Parameters
    ----------
    kept: counts what they take.
    """

    def __init__(self, position: NodePosition, speaker: Speaker, kept: MemoryQuota) -> None:
        self._position = position
        self._speaker = speaker
        self._kept = kept
        self._asked: dict[int, _Asked] = {}
        self._waiting: list[ReadReady] = []
        self._due: FairQueue[_Asked] = FairQueue()
        self._held: dict[ClientLink, deque[_Asked]] = {}
        """Of links that are full. Once one has room its reads are due, one behind the other: nobody else's turn passes
        with looking at them."""
        self._answer_bytes: dict[ClientLink, int] = {}
        self._next_id = 0
        self.confirming_us = Histogram()
        """How long a quorum took to say that this node leads still, for each message of reads."""

    @property
    def under_way(self) -> int:
        """Linearizable ones, until they are answered: while nothing is applied, those that are confirmed wait too."""
        return len(self._asked)

    def are_ready(self) -> bool:
        """Whether any read is confirmed, or asks for no confirmation, and its link has room for the answer."""
        if self._due.count or self._waiting:
            return True
        return max(map(self._room_bytes, self._held)) > 0 if self._held else False

    def begin(self, caller: Caller, message: Query, now_s: float) -> int:
        """Remember a linearizable read; returns its id."""
        self._next_id += 1
        asked = self._asked[self._next_id] = self._keep(caller, message)
        asked.asked_at_s = now_s
        return self._next_id

    def forget(self, link: ClientLink) -> None:
        """Whoever asked has gone."""
        for read_id in [read_id for read_id, asked in self._asked.items() if asked.caller.link is link]:
            self._let_go(self._asked.pop(read_id))
        for asked in self._held.pop(link, ()):
            self._let_go(asked)

    def refuse(self, read_id: int, refusal: Refusal) -> None:
        asked = self._asked.pop(read_id, None)
        if asked is None:
            return  # whoever asked has gone
        self._let_go(asked)
        link, message = asked.caller.link, asked.message
        self._speaker.say(link, QueryRefused(message.first_id, len(message.requests), refusal.value, REASONS[refusal]))
        if refusal is Refusal.NOT_LEADER:
            self._speaker.say_not_leader(link)

    def refuse_waiting(self) -> None:
        """This node leads no more, and may apply what they wait for late or never; the leader answers sooner."""
        waiting, self._waiting = self._waiting, []
        for ready in waiting:
            for read_id in ready.read_ids:
                self.refuse(read_id, Refusal.NOT_LEADER)

    def on_confirmed(self, reads: Iterable[ReadReady], now_s: float) -> None:
        for ready in reads:
            self._waiting.append(ready)
            for read_id in ready.read_ids:
                if (asked := self._asked.get(read_id)) is not None:
                    self.confirming_us.add(int(1e6 * (now_s - asked.asked_at_s)))

    def answer_soon(self, caller: Caller, message: Query) -> None:
        """Answer reads from the state as it stands when their turn comes, in this turn if their link has room."""
        self._put_due(self._keep(caller, message))

    def _keep(self, caller: Caller, message: Query) -> _Asked:
        weight_bytes = self._kept.weight(size_of_requests(message))
        asked = _Asked(caller, message, weight_bytes)
        self._kept.add(caller.tenant, weight_bytes)
        return asked

    def _let_go(self, asked: _Asked) -> None:
        self._kept.add(asked.caller.tenant, -asked.weight_bytes)

    def _put_due(self, asked: _Asked) -> None:
        self._due.put(asked.caller.tenant, asked, asked.cost)

    def answer(self, answer: Answer, is_over: Callable[[], bool]) -> bool:
        """Answer the reads whose slot has been applied, as far as their links take the answers and until it
        ``is_over``.

        Returns whether somebody could take more at once.
        """
        if self._waiting:
            self._gather_due()
        for link in list(self._held):
            self._put_next_due(link)
        due, rest = self._due, list[_Asked]()
        is_more = False
        answered_bytes = 0
        while due.count:
            asked = due.take()
            link = asked.caller.link
            if not self._speaker.is_here(link):
                self._let_go(asked)
                continue
            if self._room_bytes(link) <= 0:
                self._hold(asked)
            else:
                answered_bytes += self._speaker.attempt(link, self._answer, asked, answer, is_over) or 0
                if asked.answered < len(asked.message.requests):
                    rest.append(asked)
                    is_more = is_more or not link.unsent_bytes
                else:
                    self._let_go(asked)
                    self._put_next_due(link)
            if answered_bytes >= ANSWERS_A_TURN_BYTES or is_over():
                is_more = is_more or due.count > 0
                break
        for asked in rest:
            self._put_due(asked)
        self._answer_bytes.clear()
        return is_more or any(not link.unsent_bytes for link in self._held)

    def _room_bytes(self, link: ClientLink) -> int:
        return ANSWERS_BYTES_MAX - link.unsent_bytes - self._answer_bytes.get(link, 0)

    def _hold(self, asked: _Asked) -> None:
        """Until its link has room; what is answered in part goes on first."""
        held = self._held.setdefault(asked.caller.link, deque())
        (held.appendleft if asked.answered else held.append)(asked)

    def _put_next_due(self, link: ClientLink) -> None:
        if (held := self._held.get(link)) and self._room_bytes(link) > 0:
            self._put_due(held.popleft())
            if not held:
                del self._held[link]

    def _gather_due(self) -> None:
        waiting, self._waiting = self._waiting, []
        for ready in waiting:
            if ready.slot > self._position.applied_through:
                self._waiting.append(ready)
                continue
            for read_id in ready.read_ids:
                if read_id in self._asked:
                    self._put_due(self._asked.pop(read_id))

    def _answer(self, asked: _Asked, answer: Answer, is_over: Callable[[], bool]) -> int:
        """A small request may have a large answer: no more of them than its link should have to keep, nor for longer
        than the turn has time. Who asks nothing is told how far it is applied. Returns how many bytes were answered."""
        link, message, first = asked.caller.link, asked.message, asked.answered
        room_bytes = self._room_bytes(link)
        answers: list[bytes] = []
        failed: list[int] = []
        for request in message.requests[first:] if first else message.requests:
            if room_bytes <= 0:
                break
            reply, is_failed = answer(request)
            if is_failed:
                failed.append(len(answers))
            answers.append(reply)
            room_bytes -= len(reply)
            if is_over():
                break
        if not answers and message.requests:
            return 0
        asked.answered += len(answers)
        self._answer_bytes[link] = ANSWERS_BYTES_MAX - link.unsent_bytes - room_bytes
        told = QueryAnswers(message.first_id + first, self._position.applied_through, answers, failed)
        answered_bytes = sum(map(len, answers))
        self._speaker.say(link, told, answered_bytes)
        return answered_bytes
