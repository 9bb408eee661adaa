"""Ask peers whether this node's disk was reformatted, and convert each result to a driver event.

``wiped_disk_detector`` decides whom to ask. The request is an ordinary status request, so peers of earlier
releases answer it too.
"""

from collections.abc import Callable
from contextlib import suppress

import trio

from replog.net.rpc import RpcResult, ask
from replog.node.interface.events import Event, IdentityAnswered, IdentityUnanswered
from replog.node.tls_policy import TlsPolicy
from replog.paxos.ballot import NodeId, node_name, parse_node
from replog.paxos.membership import Membership
from replog.storage.log.interface import Identity
from replog.wire.client_messages import Status, StatusRequest
from replog.wire.codec import FrameError
from replog.wire.connection_byte_counters import HANGS
from replog.wire.status import decode_status

from .wiped_disk_detector import (
    RETRY_INTERVAL_S,
    UNREACHABLE_WAIT_S,
    UNRESPONSIVE_WAIT_S,
    WipedDiskDetector,
    absence_from,
)


class WipedDiskProbe:
    """Runs one task for each peer that must be asked whether this node's disk was reformatted.

    Args:
        identity: This node's identity.
        check: Says which peers to ask.
        trust: This node's TLS settings.
        deliver: Hands an event to the driver and runs a driver iteration.
        incarnation_of: Returns the data directory id by which this node knows a peer, or ``b""``.
    """

    def __init__(
        self,
        identity: Identity,
        check: WipedDiskDetector,
        trust: TlsPolicy,
        deliver: Callable[[Event], None],
        incarnation_of: Callable[[NodeId], bytes],
    ) -> None:
        self._identity = identity
        self._check = check
        self._trust = trust
        self._deliver = deliver
        self._incarnation_of = incarnation_of
        self._in_flight: set[NodeId] = set()
        self.idle = trio.lowlevel.ParkingLot()
        """Holds ``run`` while there is no inquiry. The node unparks it when there is one."""

    async def run(self) -> None:
        """Ask peers whether this node's disk was reformatted, whenever that is possible, until cancelled."""
        async with trio.open_nursery() as nursery:
            while True:
                if not self._check.inquiries:
                    await self.idle.park()
                for peer in self._check.inquiries.keys() - self._in_flight:
                    self._in_flight.add(peer)
                    nursery.start_soon(self._inquire, peer, self._check.inquiries[peer].addresses)
                await trio.sleep(RETRY_INTERVAL_S)

    async def _inquire(self, peer: NodeId, addresses: tuple[str, ...]) -> None:
        self._deliver(await self._result(peer, addresses))
        self._in_flight.remove(peer)

    async def _result(self, peer: NodeId, addresses: tuple[str, ...]) -> Event:
        is_listening = False
        for address in addresses:
            answer = await self._ask(address, UNREACHABLE_WAIT_S)
            if answer.problem == HANGS:
                answer = await self._ask(address, UNRESPONSIVE_WAIT_S - UNREACHABLE_WAIT_S)
            if answered := self._decode(peer, answer):
                return answered
            # A node of this cluster that turns the request away, for example at its connection limit, is running.
            welcome = answer.welcome
            is_busy = welcome is not None and (welcome.cluster, welcome.node) == (self._identity.cluster, peer)
            is_listening = is_listening or is_busy or answer.problem == HANGS
        return IdentityUnanswered(peer, is_listening)

    async def _ask(self, address: str, timeout_s: float) -> RpcResult[Status]:
        cluster = self._identity.cluster
        return await ask(
            address, StatusRequest(1), Status, timeout_s=timeout_s, tls=self._trust.client_credentials, cluster=cluster
        )

    def _decode(self, peer: NodeId, answer: RpcResult[Status]) -> IdentityAnswered | None:
        """Convert a peer's status to an event. Return None if it is missing, malformed or from this node's id."""
        if answer.reply is None or answer.welcome is None or answer.welcome.node == self._identity.node:
            return None
        own = node_name(self._identity.node)
        credentials = self._trust.credentials
        known = self._incarnation_of(NodeId(answer.welcome.node)) or self._incarnation_of(peer)
        with suppress(FrameError, ValueError):
            status = decode_status(answer.reply.report)
            voters, learners = (tuple(map(parse_node, names)) for names in (status.voters, status.learners))
            next_node = parse_node(status.next_node)
            membership = Membership(status.membership_version, voters, learners, next_node)
            return IdentityAnswered(
                peer,
                responder=NodeId(answer.welcome.node),
                incarnation=bytes.fromhex((status.met | status.incarnations).get(own, "")),
                genesis=bytes.fromhex(status.genesis),
                uptime_s=status.uptime_s,
                is_authenticated=credentials is not None and credentials.is_required,
                has_leader=bool(status.leader),
                is_stranger=known not in (b"", answer.welcome.incarnation),
                **absence_from(membership, self._identity.node),
            )
        return None
