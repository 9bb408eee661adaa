"""What a node owes its clients: whose replies go where, and what waits for each. Reads are answered in
``client_reads``.

Everything said to one client in a turn leaves at the end of the turn, as one frame if it is not much. What is much
waits here, not yet encoded, and leaves frame by frame as the link takes it. It decides nothing about the log: the node
hands it what was applied, confirmed or refused. A client that does not take its answers is dropped; it comes back and
asks again under the same numbers.

Answers to submissions go to the youngest link that has shown the secret behind their session's key
(``wire.client_messages.admit``), so nobody can take them from another client; nor can a link that the client has left
and that is read late.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from typing import Any, TypeVar

from replog.apply.executor import Outcome
from replog.apply.outcomes import SessionGone, SubmissionRefused
from replog.apply.submissions import Submission, first_sequence_of, session_of
from replog.errors import StorageError, error_text
from replog.node.event_log import EventLog
from replog.node.interface.client_link import ClientLink, NodePosition
from replog.paxos.effects import Refusal
from replog.paxos.shared.outbox import Size
from replog.wire.client_messages import NodeMessage, NotLeader, SlotTiming, Submit
from replog.wire.codec import Kind, encode_frame

from .quotas import MemoryQuota
from .reads import ClientReads
from .refusals import REASONS
from .subscriptions import Subscriptions

_T = TypeVar("_T")

SESSIONS_A_LINK_MAX = 64
"""A client has one; more are opened where somebody speaks for many, or wants to drive others out."""
REPLY_FRAME_BYTES = 4 * 2**20
"""A frame to a client ends when it has grown to this."""
_MESSAGE_BYTES = 64
"""About what a message weighs beside what it carries."""


class _Outbox:
    """What one client has still to be sent, and about how many bytes each of it is."""

    __slots__ = ("link", "messages", "waiting_bytes", "weights")

    def __init__(self, link: ClientLink) -> None:
        self.link = link
        self.messages: list[NodeMessage] = []
        self.weights: list[int] = []
        self.waiting_bytes = 0

    @property
    def bytes_before_last(self) -> int:
        return self.waiting_bytes - self.weights[-1] if self.weights else 0

    def take_frame(self) -> list[NodeMessage]:
        """Some of it, from the front; all of it, if it is not much."""
        frame = self.messages
        if self.waiting_bytes <= REPLY_FRAME_BYTES:
            self.messages, self.weights, self.waiting_bytes = [], [], 0
            return frame
        count = frame_bytes = 0
        while frame_bytes < REPLY_FRAME_BYTES:
            frame_bytes += self.weights[count]
            count += 1
        frame, self.messages = frame[:count], frame[count:]
        del self.weights[:count]
        self.waiting_bytes -= frame_bytes
        return frame


class Clients:
    """All clients of one node; every call is synchronous and on the event loop's thread."""

    def __init__(
        self, position: NodePosition, log: EventLog, kept: MemoryQuota, clients_bytes_max: int = 48 * 2**20
    ) -> None:
        self._position = position
        self._clients_bytes_max = clients_bytes_max
        self._log = log
        self._routes: dict[bytes, ClientLink] = {}
        self.timed: dict[bytes, tuple[int, str]] = {}
        """Keys whose clients want to hear where the time went: the trace that was named last, and its first command."""
        self._keys: dict[ClientLink, dict[bytes, int]] = {}
        """The sessions that each link speaks for: their keys, and the numbers that they had last."""
        self._outboxes: dict[ClientLink, _Outbox] = {}
        self._talking: dict[ClientLink, _Outbox] = {}
        self._told_not_leader: dict[ClientLink, None] = {}
        self.reads = ClientReads(position, self, kept)
        self.followers = Subscriptions(position, self)
        self._heard: dict[ClientLink, tuple[int, float]] = {}

    # --- who is there ---

    @property
    def links(self) -> Collection[ClientLink]:
        """Those that are open; it follows what changes."""
        return self._keys

    def is_here(self, link: ClientLink) -> bool:
        """Whether it is open, as far as this node has heard."""
        return link in self._keys

    def open(self, link: ClientLink) -> None:
        self._keys[link] = {}
        self._outboxes[link] = _Outbox(link)

    def close(self, link: ClientLink) -> None:
        """Forget a client; what it asked for may still happen, and nobody is told here."""
        for key in self._keys.pop(link, ()):
            if self._routes.get(key) is link:
                del self._routes[key]
                self.timed.pop(key, None)
        self._outboxes.pop(link, None)
        self._talking.pop(link, None)
        self._told_not_leader.pop(link, None)
        self.followers.forget(link)
        self._heard.pop(link, None)
        self.reads.forget(link)

    def idle_links(self, before_s: float, now_s: float) -> list[ClientLink]:
        """Clients that have sent nothing since ``before_s``; to be asked now and then."""
        idle: list[ClientLink] = []
        for link in self._keys:
            seen, since_s = self._heard.get(link, (-1, now_s))
            if link.bytes_received != seen:
                self._heard[link] = (link.bytes_received, now_s)
            elif since_s < before_s:
                idle.append(link)
        return idle

    def sizes(self) -> list[Size]:
        """A client's buffer has room for all that waits for it but the last message."""
        return [
            Size("answers' bytes for a client", outbox.bytes_before_last, link.write_buffer_bytes_max)
            for link, outbox in self._outboxes.items()
        ]

    # --- serving one ---

    def attempt(self, link: ClientLink, serve: Callable[..., _T], *arguments: Any) -> _T | None:
        """Do something for one client; if it goes wrong, that client's link ends and nothing else.

        Raises ``StorageError``: the node's disk is no client's matter.
        """
        try:
            return serve(*arguments)
        except StorageError:
            raise
        except Exception as error:
            self._drop(link, error)
            return None

    def _drop(self, link: ClientLink, error: Exception) -> None:
        self._log.warning("client_dropped", other=link.peer_address, reason=error_text(error).decode())
        link.close()

    # --- saying ---

    def say(self, link: ClientLink, message: NodeMessage, weight_bytes: int = 0) -> None:
        """Put a message behind everything else for this client; ``weight_bytes``: of what it carries, if much."""
        outbox = self._outboxes.get(link)
        if outbox is None:
            return
        if outbox.waiting_bytes + link.unsent_bytes > link.write_buffer_bytes_max:
            link.close()
            return
        if not outbox.messages:
            self._talking[link] = outbox
        weight_bytes += _MESSAGE_BYTES
        outbox.messages.append(message)
        outbox.weights.append(weight_bytes)
        outbox.waiting_bytes += weight_bytes

    def send(self) -> None:
        """Everything this turn has for each client, as far as its link takes it; the rest when it is drained."""
        if not self._talking:
            return
        talking, self._talking = self._talking, {}
        for link, outbox in talking.items():
            try:
                while outbox.messages and not link.unsent_bytes and not link.is_closed:
                    if not link.write(encode_frame(Kind.NODE, outbox.take_frame())):
                        link.close()
            except Exception as error:
                self._drop(link, error)
            if outbox.messages and not link.is_closed:
                self._talking[link] = outbox
        if self._talking:
            self._bound_waiting()

    def _bound_waiting(self) -> None:
        """What waits for all clients together has a bound, too: who has most of it goes (see ``net.memory_budget``)."""
        talking = self._talking
        waiting_bytes = sum([outbox.waiting_bytes for outbox in talking.values()])
        while waiting_bytes > self._clients_bytes_max and len(talking) > 1:
            link, outbox = max(talking.items(), key=lambda pair: pair[1].waiting_bytes)
            waiting_bytes -= outbox.waiting_bytes
            del talking[link]
            link.close()

    # --- submissions ---

    def may_submit(self, link: ClientLink, key: bytes) -> bool:
        """Whether a link may speak for one session more; each that is answered there is remembered."""
        return self._routes.get(key) is link or len(self._keys.get(link, ())) < SESSIONS_A_LINK_MAX

    def on_submit(self, link: ClientLink, message: Submit, submission: Submission, refusal: Refusal | None) -> None:
        """A submission was handed to the proposer, which took it (None) or refused it."""
        if refusal is None:
            routed, keys = self._routes.get(submission.key), self._keys.get(link)
            if keys is not None and (routed is None or routed.number <= link.number):
                self._routes[submission.key] = link
                keys[submission.key] = session_of(submission)
            if message.is_timed and submission.key in self._routes:
                self.timed[submission.key] = first_sequence_of(submission), message.trace
        elif refusal is Refusal.NOT_LEADER:
            self.say_not_leader(link)
        else:
            self.say(
                link, SubmissionRefused(message.session, first_sequence_of(submission), refusal.value, REASONS[refusal])
            )

    def is_awaited(self, key: bytes) -> bool:
        """Whether somebody who is connected here waits for what is told under this key."""
        return key in self._routes

    def on_outcomes(self, outcomes: Iterable[Outcome], timing: SlotTiming | None = None) -> None:
        """What applying a slot told whom; most of it concerns nobody who is connected here."""
        routes, timed = self._routes, self.timed
        for key, message, weight_bytes in outcomes:
            link = routes.get(key)
            if link is not None:
                if timing is not None and key in timed:
                    self.say(link, timing)
                self.say(link, message, weight_bytes)
                if type(message) is SessionGone and self._keys[link].get(key) == message.session:
                    del self._routes[key], self._keys[link][key]
                    timed.pop(key, None)

    # --- leadership ---

    def say_not_leader(self, link: ClientLink) -> None:
        """Once a turn, however many submissions it sent."""
        self._told_not_leader[link] = None  # in the order in which they asked
        outbox = self._outboxes.get(link)
        if outbox is not None and not any(type(message) is NotLeader for message in outbox.messages):
            self.say(link, NotLeader(*self._position.leader_address()))

    def ask_to_repeat(self) -> None:
        """Answers to what was sent here may never come: another node leads now, or what was asked was run elsewhere and
        came with the state. Whoever sent something has to send it again, to the leader."""
        for link, keys in self._keys.items():
            if keys:
                self.say_not_leader(link)

    def on_leader_changed(self) -> None:
        """Tell those that were sent away where to go, now that it is known; the new leader itself names itself."""
        node, address = self._position.leader_address()
        if node:
            for link in self._told_not_leader:
                self.say(link, NotLeader(node, address))
            self._told_not_leader.clear()
