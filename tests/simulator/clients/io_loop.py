"""The counterpart of ``client.io_loop`` that runs the client protocol on simulated connections and virtual time.

``client.core.protocol`` makes all decisions. This module only delivers messages, runs timers and counts events.
"""

import math
import random as random_module
from collections import Counter
from collections.abc import Callable, Collection
from typing import Any, assert_never

from replog.apply.outcomes import SequenceGap, SessionGone, SubmissionRefused
from replog.client.core.connection_state import Phase
from replog.client.core.endpoints import Endpoints
from replog.client.core.keepalive import Verdict
from replog.client.core.protocol import ClientProtocol
from replog.client.core.reads import Read
from replog.client.options import ClientOptions
from replog.paxos.ballot import NodeId
from replog.paxos.membership import Membership
from replog.wire.client_messages import NodeMessage, NotLeader, QueryRefused
from tests.simulator.host.host import Host, address_of
from tests.simulator.scheduler import Scheduler

from .links import ClientLink, LinkFaultParameters

DIAL_AGAIN_S = 0.01
"""The polling interval while connecting to a paused node."""


class SimIoLoop:
    """The I/O loop of one simulated client, until its application exits. Implements ``LinkUser``.

    Args:
        wake: Called with each call or read that has finished.
        on_again: Called on each reconnect, and on each resend when no reply has arrived since the previous one.
        count: Counts errors and recovery actions, by kind.
        name: The client identity from its certificate, or "" if it has no certificate.
        endpoints: The nodes whose addresses the client is given. If empty, it is given all members.
    """

    def __init__(
        self,
        scheduler: Scheduler,
        hosts: dict[NodeId, Host],
        faults: LinkFaultParameters,
        options: ClientOptions,
        random: random_module.Random,
        wake: Callable[[Any], None],
        on_again: Callable[[], None],
        count: Counter[str],
        name: str,
        endpoints: Collection[NodeId] = (),
    ) -> None:
        self.name = name
        self._scheduler = scheduler
        self._hosts = {address_of(node): host for node, host in hosts.items()}
        self._faults = faults
        self._options = options
        self._random = random
        self._on_again = on_again
        self._count = count
        members = next(iter(hosts.values())).checker.members.newest.members
        self._endpoints = Endpoints([address_of(node) for node in endpoints or members], options, random)
        self._protocol = ClientProtocol(wake, self._new_secret, self._endpoints, options, random)
        self.session = self._protocol.session
        self.reads = self._protocol.reads
        self.watches = self._protocol.watches
        self.connection = self._protocol.connection
        self._link: ClientLink | None = None
        self._timer_s = math.inf
        self._again_from = (0, 0)
        """The session number and the first unanswered sequence number at the last resend."""
        scheduler.after(options.watch_interval_s, self._watch)

    def _new_secret(self) -> bytes:
        return self._random.randbytes(16)

    # --- callers ---

    def read(self, read: Read) -> None:
        self._protocol.read(read)

    def wake_up(self) -> None:
        """Send newly queued commands and reads, or start connecting if there is no connection."""
        if self._link is not None and self.connection.is_linked:
            self._flush()
        elif self.connection.state is Phase.IDLE and self.is_waited_for:
            host = self._hosts[self.connection.dial(self._scheduler.now_s)]
            self._scheduler.after(self._faults.delay_s, self._reach, host, self._scheduler.now_s)

    @property
    def is_waited_for(self) -> bool:
        return self._protocol.is_waited_for

    @property
    def has_calls(self) -> bool:
        """Whether any command or read is outstanding. Watches never end, so they do not count."""
        return self.session.has_work or self.reads.has_work

    def leave(self, *, is_killed: bool) -> None:
        """End the application. Unless ``is_killed``, send the client's closing messages first."""
        closing_messages = self._protocol.leave()
        if self._link is not None:
            if closing_messages and not is_killed:
                self._link.send(closing_messages)
            self._link.close()

    def refresh_endpoints(self, membership: Membership, up: Collection[NodeId]) -> None:
        """Give the client the current member addresses, as an operator would, if it knows no running node (``up``)."""
        if not {address_of(node) for node in up}.intersection(self._endpoints.addresses):
            self._count["client_lost"] += 1
            self._endpoints.learn(map(address_of, membership.members), membership.version)

    # --- connecting ---

    def _reach(self, host: Host, dialled_s: float) -> None:
        """Try to connect. A paused node does not answer the handshake, but may resume before the timeout."""
        if self.connection.is_closed:
            return
        if not host.is_up or host.is_foreign or host.has_expired_certificate:
            self._scheduler.after(self._faults.delay_s, self._unreached, ConnectionRefusedError())
        elif not host.is_paused:
            self._link = ClientLink(self._scheduler, self._faults, self._random, self._count, host, self)
        elif self._scheduler.now_s < dialled_s + self._options.dial_timeout_s:
            self._scheduler.after(DIAL_AGAIN_S, self._reach, host, dialled_s)
        else:
            self._unreached(TimeoutError())

    def _unreached(self, error: BaseException) -> None:
        if not self.connection.is_closed:
            self._link = None
            self._count["client_unreached"] += 1
            self.connection.on_unreached(error, self._scheduler.now_s)
            self._back_off()

    def _back_off(self) -> None:
        self._on_again()
        self._scheduler.after(self.connection.rest(), self._on_backoff_ended)

    def _on_backoff_ended(self) -> None:
        self.connection.on_rested()
        if not self.connection.is_closed:
            self.wake_up()

    def on_greeted(self, link: ClientLink) -> None:
        if link.is_closed:
            return
        self._protocol.meet(link.members, link.version)
        self._protocol.on_greeted(
            link.node,
            self._scheduler.now_s,
            self.name,
            is_leading=link.is_leading,
            round_trip_s=2 * self._faults.delay_s,
        )
        self._flush()

    def on_lost(self, link: ClientLink) -> None:
        if link is not self._link:
            return
        error = ConnectionResetError()
        if self.connection.is_linked:
            self._end_link(error)
        else:
            self._unreached(error)

    def _end_link(self, error: BaseException | None) -> None:
        self._link = None
        self._protocol.on_lost(error, self._scheduler.now_s)
        self._back_off()

    # --- sending ---

    def _flush(self) -> None:
        """Send all messages that are ready in one frame, and set the timer for the next deadline."""
        now_s = self._scheduler.now_s
        session = self.session
        repeated_before = session.commands_repeated
        messages = self._protocol.take(now_s)
        if session.commands_repeated > repeated_before:
            self._count["client_repeated"] += 1
            if (session.number, session.unanswered_from) == self._again_from:
                self._on_again()
            self._again_from = (session.number, session.unanswered_from)
        if self._link is not None and messages:
            self._link.send(messages)
        deadline_s = self._protocol.deadline_s
        if deadline_s < self._timer_s:
            self._timer_s = deadline_s
            self._scheduler.after(max(0.0, deadline_s - now_s), self._on_timer, deadline_s)

    def _on_timer(self, deadline_s: float) -> None:
        if deadline_s == self._timer_s:
            self._timer_s = math.inf
            if self._link is not None and self.connection.is_linked:
                self._flush()

    # --- receiving ---

    def on_frame(self, link: ClientLink, messages: list[NodeMessage]) -> None:
        opened_before = self.session.sessions_opened
        for message in messages:
            self._count_message(message)
        is_redirected = self._protocol.on_messages(messages, self._scheduler.now_s)
        self._count["client_new_session"] += self.session.sessions_opened > max(1, opened_before)
        if is_redirected:
            self._count["client_redirected"] += 1
            link.close()
        if link.is_closed:
            self._end_link(None)
        elif self.is_waited_for:
            self._flush()

    def _count_message(self, message: NodeMessage) -> None:
        match message:
            case SessionGone() | SequenceGap() | NotLeader():
                self._count[f"client_told_{type(message).__name__}"] += 1
            case SubmissionRefused():
                self._count[f"client_refused_{message.code}"] += 1
            case QueryRefused():
                self._count[f"client_read_refused_{message.code}"] += 1
            case _:
                pass

    # --- deadlines and unresponsive nodes ---

    def _watch(self) -> None:
        if self.connection.is_closed:
            return
        now_s = self._scheduler.now_s
        self._scheduler.after(self._options.watch_interval_s, self._watch)
        self._protocol.end_overdue(now_s)
        link = self._link
        if link is None:
            return
        if (self.watches.has_unsent or self.reads.cancelled) and self.connection.is_linked:  # one has timed out
            self._flush()
        match self._protocol.judge(link.flow, now_s):
            case Verdict.PING:
                self._count["client_ping"] += 1
                link.send([self._protocol.ping()])
            case Verdict.LEAVE:
                self._count["client_node_left"] += 1
                link.close()
                self._end_link(None)
            case Verdict.WAIT:
                if address := self._protocol.node_to_ask(now_s):
                    self._scheduler.after(self._faults.delay_s, self._ask_who_leads, address, link)
            case unexpected:
                assert_never(unexpected)

    def _ask_who_leads(self, address: str, silent: ClientLink) -> None:
        host = self._hosts[address]
        is_leading = host.is_leading and not (host.is_foreign or host.is_paused)
        is_news = is_leading and silent is self._link and not silent.is_closed
        if is_news and self._protocol.on_other_leads(address, host.node, silent.flow, self._scheduler.now_s):
            silent.close()
            self._end_link(None)
