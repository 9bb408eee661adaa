"""Detection of a reformatted node: one whose data directory was wiped and formatted again under its old id (P9).

To itself, such a node looks like a founding member of a new cluster. Only its peers can tell, because each remembers
the id of the data directory (the incarnation) with which it first met the node. So the node asks them in two
situations:

- It starts as a founding member with an empty log. It does not vote until it has tried every other founder.
- A peer refuses a connection. Without TLS anybody can send a refusal, so a refusal is only a reason to ask.

A sole founder knows no peer, so it starts a second log. It asks each member that dials it, and stops voting if that
member's cluster has a leader. Its operator may have wanted a new cluster, so that verdict ends at a restart. If other
hosts can reach it, it gives such members as long to dial as any founder does, before its first vote.

The same answers reveal a node that was formatted as a founder although it should have joined a running cluster.

This module makes the decisions and does no I/O. ``wiped_disk_probe`` sends the requests in production,
and ``tests.simulator.host.peer_connections`` sends them in the simulator.

A founder tries another for 3 s if that one accepts no connection, and for 15 s if it accepts one but does not answer.
With TLS, a member that dials a sole founder needs a node's certificate to count.
"""

from collections.abc import Callable
from typing import Final

import attrs

from replog.node.event_log import EventLog
from replog.node.interface.address_book import AddressBook, Route
from replog.node.interface.events import IdentityAnswered, IdentityUnanswered, RefusedByPeer
from replog.node.interface.io_ports import LogPort
from replog.paxos.ballot import BALLOT_ZERO, NodeId, node_name
from replog.paxos.cluster_identity import JOIN_ADVICE, NEVER_JOINED, OTHER_CLUSTER_LEADS
from replog.paxos.membership import Membership
from replog.paxos.replica import Replica
from replog.paxos.shared.peers import GUESTS_MAX

RETRY_INTERVAL_S: Final = 0.1
UNREACHABLE_WAIT_S: Final = 3.0
"""How long a founder that accepts no connection is tried. A member that joined later dials within this time."""
UNRESPONSIVE_WAIT_S: Final = 15.0
"""How long a peer that accepts connections but does not answer is tried. It may be paused and hold the only copy."""
REFORMATTED: Final = "its data directory was reformatted"
"""The prefix of the reason to abstain that is stored in the log."""


def absence_from(membership: Membership, node: NodeId) -> dict[str, bool]:
    """Return the fields of ``IdentityAnswered`` that say whether a responder's ``membership`` lacks ``node``."""
    is_removed = membership.version > 1 and membership.was_removed(node)  # founders may skip an id
    return {"is_removed": is_removed, "is_omitted": node not in membership.members}


@attrs.frozen
class Inquiry:
    """A pending question to one peer: did it know this node with an earlier data directory?

    Attributes:
        addresses: Where to ask.
        since_s: When the inquiry began, in monotonic seconds.
        blocks_vote: Whether this node withholds its vote until the inquiry ends.
        is_address_known: False if the address comes from the peer's refusal of a connection, not from the
            configuration or the log.
    """

    addresses: tuple[str, ...]
    since_s: float
    blocks_vote: bool
    is_address_known: bool = True


class WipedDiskDetector:
    """Asks peers whether this node's data directory was wiped and recreated, and stops the node voting if it was."""

    def __init__(
        self,
        replica: Replica,
        address_book: AddressBook,
        log_port: LogPort,
        log: EventLog,
        genesis: Callable[[], bytes],
        now_s: float,
    ) -> None:
        self._replica = replica
        self._address_book = address_book
        self._log_port = log_port
        self._log = log
        self._genesis = genesis
        self._started_s = now_s
        local_state = replica.local_state
        is_founder = local_state.membership.version == 1 and local_state.membership.is_voter(replica.node)
        self._started_empty = is_founder and replica.promise == BALLOT_ZERO and bool(local_state.incarnation)
        self._first_routes = address_book.routes if self._started_empty else {}
        """The routes from before this node had a log."""
        self.inquiries: dict[NodeId, Inquiry] = {}
        if self._started_empty and not local_state.abstain_reason:
            self.inquiries = {
                peer: Inquiry(route.addresses, now_s, blocks_vote=True) for peer, route in address_book.routes.items()
            }
            self._update_vote()

    @property
    def is_reformatted(self) -> bool:
        """Whether this node has stopped voting because a peer confirmed that its data directory was wiped and
        recreated.
        """
        return self._replica.local_state.abstain_reason.startswith(REFORMATTED)

    def await_later_members(self, now_s: float) -> None:
        """Withhold a new sole founder's vote for ``UNREACHABLE_WAIT_S``, by an inquiry that no peer answers."""
        if self._is_sole_founder and self._is_new_founder:
            self.inquiries[self._replica.node] = Inquiry(addresses=(), blocks_vote=True, since_s=now_s)
            self._update_vote()

    def on_refused(self, event: RefusedByPeer, now_s: float) -> None:
        """Start querying a peer that refused a connection, if that may mean this node's disk was reformatted."""
        if self._replica.local_state.abstain_reason or event.peer in self.inquiries:
            return
        may_be_wiped = self._started_empty or self._is_sole_founder
        if not (event.is_about_incarnation or may_be_wiped):
            return
        # A forged refusal must not interrupt a node that serves data.
        blocks_vote = event.is_about_incarnation and self._started_empty and not self._genesis()
        has_capacity = len(self.inquiries.keys() - self._address_book.routes.keys()) < GUESTS_MAX
        if route := self._address_book.routes.get(event.peer):
            self.inquiries[event.peer] = Inquiry(route.addresses, now_s, blocks_vote)
        elif event.address and may_be_wiped and self._address_book.version == 1 and has_capacity:
            # A reformatted founder does not know the members that joined later.
            self.inquiries[event.peer] = Inquiry((event.address,), now_s, blocks_vote, is_address_known=False)
        self._update_vote()

    def on_unanswered(self, event: IdentityUnanswered, now_s: float) -> None:
        """Stop asking a silent peer about this node's identity after a timeout, so that it no longer blocks voting."""
        inquiry = self.inquiries.get(event.peer)
        if inquiry is None:
            return
        is_member = event.peer in self._replica.membership.members
        if event.is_listening:
            wait_s = UNRESPONSIVE_WAIT_S
        elif is_member:
            wait_s = UNREACHABLE_WAIT_S
        else:
            wait_s = 0.0
        if now_s - inquiry.since_s >= wait_s:
            del self.inquiries[event.peer]
            self._update_vote()

    def on_answered(self, event: IdentityAnswered, now_s: float) -> None:
        """Stop voting if a peer says that this node was reformatted or never joined. Otherwise stop asking it."""
        inquiry = self.inquiries.get(event.peer)
        if inquiry is None:
            return
        evidence = self._evidence(event)
        if evidence and self._is_about_this_history(event, inquiry, now_s):
            # This node was reformatted. But an unauthenticated address proves nothing, so it must not permanently stop
            # a node with data from voting.
            is_permanent = inquiry.is_address_known or event.is_authenticated or not self._genesis()
            self._abstain(f"{REFORMATTED}: {evidence}", is_permanent=is_permanent)
        elif evidence and self._is_sole_founder and event.has_leader:
            # This sole founder has begun a second log beside a running cluster. Its operator may have wanted that.
            self._abstain(f"{REFORMATTED}: {evidence}, {OTHER_CLUSTER_LEADS}", is_permanent=False)
        elif event.is_omitted and inquiry.is_address_known and self._is_new_founder:
            # This node was formatted as a founder of a cluster that does not list it. The responder may be the mistaken
            # one, so nothing is stored and the next start asks again.
            reason = f"{NEVER_JOINED}, according to {node_name(event.responder)}"
            self._stop_voting(reason)
            self._log.warning("founding_refused", reason=reason, next=JOIN_ADVICE)
        elif event.responder == event.peer:
            # The peer has no trusted objection.
            del self.inquiries[event.peer]
            self._update_vote()
        else:
            # Another node has answered at the peer's address, so the peer itself counts as unreachable.
            self.on_unanswered(IdentityUnanswered(event.peer, is_listening=False), now_s)

    @property
    def _is_sole_founder(self) -> bool:
        membership = self._replica.membership
        return membership.version == 1 and membership.members == (self._replica.node,)

    @property
    def _is_new_founder(self) -> bool:
        return self._started_empty and self._replica.promise == BALLOT_ZERO

    def _update_vote(self) -> None:
        self._replica.await_peers([peer for peer, inquiry in self.inquiries.items() if inquiry.blocks_vote])

    def _evidence(self, event: IdentityAnswered) -> str:
        """Return the evidence in a peer's answer that this node's disk was reformatted, or an empty string."""
        responder = node_name(event.responder)
        own = node_name(self._replica.node)
        if event.incarnation and event.incarnation != self._replica.local_state.incarnation:
            return f"{responder} knows {own} by another data directory id ({event.incarnation.hex()[:8]})"
        if event.is_removed and self._is_new_founder:
            return f"{responder} says that {own} was removed from the cluster"
        return ""

    def _is_about_this_history(self, event: IdentityAnswered, inquiry: Inquiry, now_s: float) -> bool:
        """Return whether to trust a peer's claim that this node's disk was reformatted.

        A node of an older cluster with the same name makes the same claim, and must not stop healthy nodes. So the
        claim is trusted only in these cases:

        - Both logs begin with the same batch.
        - This node has applied nothing.
        - The peer was already running when this node started with an empty log, and this node does not know it by
          another data directory.

        The last two do not count at an address that this log has supplied, which shows only that the address is wrong.
        For a sole founder, all three count only for a peer that its configuration lists.
        """
        if self._is_sole_founder and not inquiry.is_address_known:
            return False
        if self._genesis() == event.genesis:
            return True
        if self._has_address_from_log(event.peer, inquiry):
            return False
        ran_before = self._started_empty and now_s - event.uptime_s < self._started_s
        return not self._genesis() or (ran_before and not event.is_stranger)

    def _has_address_from_log(self, peer: NodeId, inquiry: Inquiry) -> bool:
        listed = {self._address_book.seeds.get(peer), *self._first_routes.get(peer, Route(())).addresses}
        return inquiry.is_address_known and not listed.issuperset(inquiry.addresses)

    def _stop_voting(self, reason: str) -> None:
        self.inquiries.clear()
        self._replica.abstain(reason)
        self._update_vote()

    def _abstain(self, reason: str, *, is_permanent: bool) -> None:
        self._stop_voting(reason)
        if is_permanent:
            self._log_port.abstain(reason)
        step = "run `replog status` and follow its advice; keep the data directories of the other nodes"
        self._log.warning("reformatted", reason=reason, is_permanent=is_permanent, next=step)
