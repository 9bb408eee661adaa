"""Simulated connections between clients and nodes.

Like TCP, a connection never loses, duplicates or reorders frames, but it can stall or break. Each end notices a break
after its own random delay and discards frames that arrive later. A client may therefore have reconnected, to any node,
while its earlier frames are still in flight.
"""

import random as random_module
from collections import Counter
from collections.abc import Callable
from typing import Any, Protocol

import attrs

from replog.paxos.ballot import NodeId
from replog.wire.client_messages import ClientMessage, NodeMessage
from replog.wire.connection_byte_counters import ConnectionByteCounters
from tests.simulator.host.host import Host
from tests.simulator.scheduler import Scheduler

STALL_S_MAX = 1.0
DETECTION_DELAY_S_MAX = 0.4
"""The longest time that one end may need to notice a broken connection."""


@attrs.define(kw_only=True)
class LinkFaultParameters:
    """The latency and fault rates of client connections. Each rate is a probability per frame, in either direction."""

    delay_s: float = 0.0003
    break_rate: float = 0.0
    stall_rate: float = 0.0


class LinkUser(Protocol):
    """The callbacks through which a connection notifies the client that opened it."""

    name: str

    def on_greeted(self, link: ClientLink) -> None: ...

    def on_frame(self, link: ClientLink, messages: list[NodeMessage]) -> None: ...

    def on_lost(self, link: ClientLink) -> None: ...


class ClientLink:
    """The client's end of a connection and the network path to the node. Implements ``FarEnd``.

    Args:
        count: Counts the injected connection faults, by kind.
    """

    def __init__(
        self,
        scheduler: Scheduler,
        faults: LinkFaultParameters,
        random: random_module.Random,
        count: Counter[str],
        host: Host,
        user: LinkUser,
    ) -> None:
        self.node: NodeId = host.node
        self.name = user.name
        self._bytes_received = self._frames_sent = self._frames_arrived = 0
        self.is_closed = False
        """Whether the client's end is closed. Frames that arrive afterwards are discarded."""
        self._scheduler = scheduler
        self._faults = faults
        self._random = random
        self._count = count
        self._user = user
        self._sent_through_s = self._received_through_s = 0.0
        """The arrival times of the last frame sent to the node and of the last frame sent to the client."""
        address_book = host.driver.peer_handler.address_book
        self.members = address_book.advertised
        self.version = address_book.version
        """The member list and membership version that the node reports in its handshake."""
        self.is_leading = host.driver.replica.is_leading
        """Whether the node reports in its handshake that it is the leader."""
        self._node_end = host.open_client(self)
        self._to_client(user.on_greeted, self)

    # --- the client ---

    @property
    def flow(self) -> ConnectionByteCounters:
        """The connection's progress counters. Outgoing data is counted in frames instead of bytes."""
        return ConnectionByteCounters(
            self._bytes_received, self._frames_arrived, self._frames_sent - self._frames_arrived
        )

    def send(self, messages: list[ClientMessage]) -> None:
        """Send ``messages`` to the node as one frame."""
        self._frames_sent += 1
        self._to_node(self._arrive, messages)
        self._inject_faults()

    def _arrive(self, messages: list[ClientMessage]) -> None:
        self._frames_arrived += 1
        self._node_end.receive(messages)

    def close(self) -> None:
        """Close the client's end. The node is notified after the frames that were already sent."""
        self.is_closed = True
        self._to_node(self._node_end.on_left)

    # --- FarEnd ---

    def carry(self, messages: list[NodeMessage], frame_bytes: int) -> None:
        self._to_client(self._receive, messages, frame_bytes)
        self._inject_faults()

    def on_closed(self) -> None:
        self._to_client(self._lose)

    def on_killed(self) -> None:
        self._scheduler.after(self._detection_delay_s(), self._lose)

    # --- delivery and faults ---

    def _inject_faults(self) -> None:
        faults = self._faults
        random = self._random.random
        if faults.break_rate and random() < faults.break_rate:
            self.tear()
        if faults.stall_rate and random() < faults.stall_rate:
            self._count["client_link_stalled"] += 1
            until_s = self._scheduler.now_s + STALL_S_MAX * random()
            self._sent_through_s = max(self._sent_through_s, until_s)
            self._received_through_s = max(self._received_through_s, until_s)

    def tear(self) -> None:
        """Break the connection. Each end notices after its own random delay."""
        self._count["client_link_broken"] += 1
        self._scheduler.after(self._detection_delay_s(), self._lose)
        self._scheduler.after(self._detection_delay_s(), self._node_end.end)

    def _detection_delay_s(self) -> float:
        return self._delay_s() if self._random.random() < 0.7 else DETECTION_DELAY_S_MAX * self._random.random()

    def _delay_s(self) -> float:
        return self._faults.delay_s * (0.5 + self._random.random())

    def _to_node(self, act: Callable[..., None], *arguments: Any) -> None:
        """Schedule ``act`` at the node's end, after all earlier deliveries in that direction."""
        self._sent_through_s = max(self._scheduler.now_s + self._delay_s(), self._sent_through_s + 1e-9)
        self._scheduler.after(self._sent_through_s - self._scheduler.now_s, act, *arguments)

    def _to_client(self, act: Callable[..., None], *arguments: Any) -> None:
        """Schedule ``act`` at the client's end, after all earlier deliveries in that direction."""
        self._received_through_s = max(self._scheduler.now_s + self._delay_s(), self._received_through_s + 1e-9)
        self._scheduler.after(self._received_through_s - self._scheduler.now_s, act, *arguments)

    def _receive(self, messages: list[NodeMessage], frame_bytes: int) -> None:
        if not self.is_closed:
            self._bytes_received += frame_bytes
            self._user.on_frame(self, messages)

    def _lose(self) -> None:
        if not self.is_closed:
            self.is_closed = True
            self._user.on_lost(self)
