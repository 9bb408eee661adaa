"""Whoever says that this node once had more than it has is asked again, at home.

A greeting says it first (P9), and until that is settled the driver hears nobody (``following``). Where links are not
protected anybody can greet in a member's name, and a node that believed him would end for nothing. So the member is
asked, at the addresses that this node knows for it, until it answers. Over TLS the greeting proves whose it is.

Never: take silence for an answer.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from typing import Final, Protocol

import trio

from replog.net.rpc import Answer
from replog.node.driver.driver import Driver
from replog.node.event_log import EventLog
from replog.node.interface.events import Event, Remembered
from replog.paxos.ballot import BALLOT_ZERO, BEFORE_LOG, NodeId, Slot, node_name, parse_ballot
from replog.paxos.watermark import Watermark
from replog.wire.client_messages import Status
from replog.wire.codec import FrameError
from replog.wire.status import decode_status

ASKED_EACH_S: Final = 0.25
ASKED_WITHIN_S: Final = 10.0
"""The way there may be slow, and nothing is lost by waiting."""
TOLD_EACH_S: Final = 60.0

Ask = Callable[[str], Awaitable[Answer[Status]]]
"""Asks the node at an address what it had heard of others."""


class Asking(Protocol):
    """The node whose memory it is about."""

    driver: Driver

    @property
    def log(self) -> EventLog: ...

    def put_at_once(self, event: Event) -> None: ...


class RollbackCheck:
    """Of one node: all who doubt its memory are asked at once."""

    def __init__(self, node: Asking, ask: Ask) -> None:
        self._node = node
        self._ask = ask
        self._told_s: dict[NodeId, float] = {}
        """When a person was told last that there is no answer."""

    async def run(self) -> None:
        """Until it is cancelled."""
        while True:
            await trio.sleep(ASKED_EACH_S)
            async with trio.open_nursery() as nursery:
                for peer in self._node.driver.following.doubts:
                    nursery.start_soon(self._ask_back, peer)

    async def _ask_back(self, peer: NodeId) -> None:
        """At one address after the other."""
        way = self._node.driver.following.reach.ways.get(peer)
        problems = []
        for address in way.addresses if way else ():
            answer = await self._ask(address)
            remembered = self._heard_by(peer, answer)
            if remembered is not None:
                self._node.put_at_once(remembered)
                doubt = self._node.driver.following.doubts.get(peer)
                if doubt is None or doubt.had.lack_of(remembered.memory):  # then this node ends
                    return
            problem = "another node answers" if remembered is None else "it was started again since it said so"
            problems.append(f"{address}: {answer.problem or problem}")
        self._tell(peer, "; ".join(problems) or "this node knows no address to ask at")

    def _tell(self, peer: NodeId, reason: str) -> None:
        now_s = trio.current_time()
        if now_s >= self._told_s.get(peer, -math.inf) + TOLD_EACH_S:
            self._told_s[peer] = now_s
            step = "if that stays so, stop this node and run `replog rejoin DIR`"
            self._node.log.warning("memory_doubted", peer=node_name(peer), reason=reason, next=step)

    def _heard_by(self, peer: NodeId, answer: Answer[Status]) -> Remembered | None:
        """What ``peer`` has heard of this node, as is said where that is at home; None: nobody says anything there, or
        somebody else does. This node has told it nothing since the doubt began."""
        if answer.reply is None:
            return None
        replica = self._node.driver.replica
        own = node_name(replica.node)
        try:
            status = decode_status(answer.reply.report)
            promise = parse_ballot(status.promised.get(own, str(BALLOT_ZERO)))
        except (FrameError, ValueError):
            return None
        if status.node != node_name(peer):
            return None
        memory = Watermark(Slot(status.heard.get(own, BEFORE_LOG)), promise, replica.standing.incarnation)
        return Remembered(peer, memory, status.uptime_s)
