"""Leader priority: returns leadership to a preferred node, without flapping.

Each node reports its ``[node] leader_priority`` in its heartbeat replies. A leader transfers leadership to a voter with
a higher priority once that voter has been healthy and up to date for ``priority_wait_rounds`` rounds in a row. Only the
leader acts, so a preferred node never disrupts a working leader.

Each transfer doubles the wait before this node's next one. That limits the damage of a preferred node that looks
healthy as a follower but keeps failing as the leader. Safety does not depend on this module.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from replog.paxos.ballot import BALLOT_ZERO, Ballot, NodeId, Slot
from replog.paxos.options import PaxosOptions
from replog.paxos.shared.peers import Peer, Peers

from .election import Election

BACKOFF_MAX: Final = 64
"""The largest multiple of ``priority_wait_rounds`` that a leader waits."""
QUIET_WAITS: Final = 4 * BACKOFF_MAX
"""The backoff is reset after this many times ``priority_wait_rounds`` without a transfer."""


class PreferredLeader:
    """Tracks the voters that have a higher priority than this node, and decides when one of them should lead."""

    def __init__(self, options: PaxosOptions, peers: Peers, election: Election) -> None:
        self._options = options
        self._peers = peers
        self._election = election
        self._ballot = BALLOT_ZERO
        self._ready_rounds: dict[NodeId, int] = {}
        """For each preferred voter, the number of consecutive rounds in which it was ready to lead."""
        self._positions: deque[Slot] = deque(maxlen=options.election_rounds + 1)
        """The commit position at the end of each recent round. A voter is up to date if it has applied the oldest."""
        self._backoff = 1
        self._transferred_in_round = 0

    def end_round(self, ballot: Ballot, chosen_through: Slot) -> NodeId | None:
        """Return the voter to transfer leadership to now, if any. The leader calls this once per heartbeat round."""
        if ballot != self._ballot:
            self._ballot, self._ready_rounds = ballot, {}
        self._positions.append(chosen_through)
        priorities = {peer.node: priority for peer in self._peers.voters if (priority := self._priority_if_ready(peer))}
        self._ready_rounds = {node: self._ready_rounds.get(node, 0) + 1 for node in priorities}
        if not priorities:
            return None
        wait_rounds = self._options.priority_wait_rounds
        if self._election.round - self._transferred_in_round > QUIET_WAITS * wait_rounds:
            self._backoff = 1
        best = max(priorities, key=lambda node: (priorities[node], self._ready_rounds[node]))
        if self._ready_rounds[best] < wait_rounds * self._backoff:
            return None
        self._ready_rounds = {}
        self._backoff = min(2 * self._backoff, BACKOFF_MAX)
        self._transferred_in_round = self._election.round
        return best

    def _priority_if_ready(self, peer: Peer) -> int:
        """Return the voter's priority if it exceeds this node's and the voter could take over now. Else return 0."""
        election, reply = self._election, peer.reply
        if reply is None or reply.priority <= election.priority:
            return 0
        is_healthy = election.is_able(peer.node) and not reply.is_slow and peer.node not in election.astray
        # A node that returns to an idle cluster gets no Accept, so its promise can be below the leader's ballot.
        is_following = reply.is_led and reply.promise <= self._ballot
        is_up_to_date = is_following and reply.applied_through >= self._positions[0]
        return reply.priority if election.is_reachable(peer.node) and is_healthy and is_up_to_date else 0
