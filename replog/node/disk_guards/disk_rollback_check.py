"""Verify a peer's claim that this node's disk was rolled back (P9).

The claim arrives in a handshake, and the driver ignores all peer messages until it is resolved. Without TLS the
handshake can be forged, and a false claim would stop the node. So the peer is queried at its known addresses until it
answers; a timeout never counts as an answer. With TLS the handshake is authenticated and needs no check.

If no address of the peer is known, the operator must decide. So an attacker who impersonates a departed member can
silence a node until it restarts. Without TLS, that attacker can already do worse.
"""

import math
from collections.abc import Awaitable, Callable, Mapping
from typing import Final

import trio

from replog.net.rpc import RpcResult
from replog.node.event_log import EventLog
from replog.node.interface.address_book import AddressBook
from replog.node.interface.events import Event, WatermarkReported
from replog.paxos.ballot import BALLOT_ZERO, BEFORE_LOG, NodeId, Slot, node_name, parse_ballot
from replog.paxos.disk_rollback import SuspectedRollback, Watermark
from replog.paxos.replica import Replica
from replog.wire.client_messages import Status
from replog.wire.codec import FrameError
from replog.wire.status import decode_status

ASKED_EACH_S: Final = 0.25
ASKED_WITHIN_S: Final = 10.0
"""The request timeout. It is generous because the network may be slow and waiting is safe."""
TOLD_EACH_S: Final = 60.0

type Ask = Callable[[str], Awaitable[RpcResult[Status]]]
"""Requests, from the node at an address, the watermarks that it has recorded for its peers."""


class DiskRollbackCheck:
    """Concurrently queries all peers that claim that this node has lost data.

    Args:
        suspected: The unresolved claims, by peer. The driver adds and removes them.
        deliver: Queues an event for the driver and runs a driver iteration.
        ask: Sends the request to one address.
    """

    def __init__(
        self,
        replica: Replica,
        suspected: Mapping[NodeId, SuspectedRollback],
        address_book: AddressBook,
        log: EventLog,
        deliver: Callable[[Event], None],
        ask: Ask,
    ) -> None:
        self._replica = replica
        self._suspected = suspected
        self._address_book = address_book
        self._log = log
        self._deliver = deliver
        self._ask = ask
        self._warned_s: dict[NodeId, float] = {}
        """For each peer, the time of the last warning that it does not answer."""
        self.idle = trio.lowlevel.ParkingLot()
        """Holds ``run`` while no rollback is suspected. The node unparks it when one is."""

    async def run(self) -> None:
        """Periodically query the peers that claim that this node's disk was rolled back, until cancelled."""
        while True:
            if not self._suspected:
                await self.idle.park()
            await trio.sleep(ASKED_EACH_S)
            async with trio.open_nursery() as nursery:
                for peer in self._suspected:
                    nursery.start_soon(self._verify, peer)

    async def _verify(self, peer: NodeId) -> None:
        """Query ``peer`` at each of its addresses until its claim that this node lost data is confirmed or cleared."""
        route = self._address_book.routes.get(peer)
        problems = []
        for address in route.addresses if route else ():
            answer = await self._ask(address)
            remembered = self._watermark_from(peer, answer)
            if remembered is not None:
                self._deliver(remembered)
                suspected = self._suspected.get(peer)
                # The driver has cleared the claim, or the answer confirms it and this node is stopping.
                if suspected is None or suspected.had.lack_of(remembered.watermark):
                    return
            problem = "another node answers" if remembered is None else "the peer has restarted since its claim"
            problems.append(f"{address}: {answer.problem or problem}")
        self._warn(peer, "; ".join(problems) or "no address is known for this peer")

    def _warn(self, peer: NodeId, reason: str) -> None:
        now_s = trio.current_time()
        if now_s >= self._warned_s.get(peer, -math.inf) + TOLD_EACH_S:
            self._warned_s[peer] = now_s
            step = "if this persists, stop this node and run `replog rejoin DIR`"
            self._log.warning("memory_doubted", peer=node_name(peer), reason=reason, next=step)

    def _watermark_from(self, peer: NodeId, answer: RpcResult[Status]) -> WatermarkReported | None:
        """Return the highest slot and ballot that ``peer`` has seen from this node; None if ``answer`` is not the
        peer's.

        This node has acknowledged nothing to the peer since the peer claimed a rollback, so the values cannot have
        grown.
        """
        if answer.reply is None:
            return None
        replica = self._replica
        own = node_name(replica.node)
        try:
            status = decode_status(answer.reply.report)
            promise = parse_ballot(status.promised.get(own, str(BALLOT_ZERO)))
        except FrameError, ValueError:
            return None
        if status.node != node_name(peer):
            return None
        memory = Watermark(Slot(status.heard.get(own, BEFORE_LOG)), promise, replica.local_state.incarnation)
        return WatermarkReported(peer, memory, status.uptime_s)
