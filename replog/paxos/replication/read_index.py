"""Linearizable reads without a log write (ReadIndex: Ongaro, "Consensus: Bridging Theory and Practice", section 6.4).

A read must see every write that was acknowledged before the read began. The leader first notes its commit position and
*then* asks the voters to confirm its ballot. If a quorum has promised no higher ballot, no later leader had finished
phase 1 by then.

All waiting reads share one confirmation round. A round's reads are fixed when it starts, and its number is unique
within the ballot, so a late reply can confirm only reads that began before its request was sent.

A follower's request for a read index (``follower_reads``) joins a round like a local read. It waits until the leader's
first entry is chosen, so that the follower never waits for a slot that may stay empty.
"""

from __future__ import annotations

from collections.abc import Collection

from replog.paxos.ballot import BALLOT_ZERO, BEFORE_LOG, Ballot, NodeId, Slot
from replog.paxos.effects import ReadReady, Refusal
from replog.paxos.messages import Confirm, Confirmed, ReadIndexReply, ReadIndexRequest
from replog.paxos.options import PaxosOptions
from replog.paxos.shared.local_state import LocalState
from replog.paxos.shared.outbox import Outbox, Size


class ReadIndex:
    """The leader's pending linearizable reads. At most one confirmation round is in flight."""

    def __init__(self, options: PaxosOptions, outbox: Outbox, local_state: LocalState) -> None:
        self._options = options
        self._outbox = outbox
        self._local_state = local_state
        self._ballot = BALLOT_ZERO
        self._round = 0
        self._waiting: list[int] = []
        self._asked: list[int] = []
        self._followers_waiting: dict[NodeId, int] = {}
        """The latest request number of each follower that waits for the next round."""
        self._followers_asked: dict[NodeId, int] = {}
        self.is_waiting = False
        """Whether a confirmation round is in flight."""
        self._asked_at_s = 0.0
        self._slot = BEFORE_LOG
        self._votes: set[NodeId] = set()

    def is_busy(self) -> bool:
        """Return whether any read is queued or waiting for its confirmation."""
        return bool(self.is_waiting or self._waiting or self._followers_waiting)

    def sizes(self) -> list[Size]:
        return [Size("reads", len(self._waiting) + len(self._asked), self._options.reads_waiting_max)]

    def begin_ballot(self, ballot: Ballot) -> None:
        assert ballot > self._ballot, (ballot, self._ballot)
        assert not self.is_busy(), (self._waiting, self._asked)
        self._ballot = ballot
        self._round = 0
        self._slot = BEFORE_LOG  # an earlier ballot's barrier may have been above this one's

    def read(self, read_id: int) -> Refusal | None:
        if len(self._waiting) + len(self._asked) >= self._options.reads_waiting_max:
            return Refusal.OVERLOADED
        self._waiting.append(read_id)
        return None

    def on_request(self, follower: NodeId, message: ReadIndexRequest) -> None:
        self._followers_waiting[follower] = message.request

    def begin_round(self, chosen_through: Slot, now_s: float, *, is_chosen: bool = True) -> None:
        """Ask the voters to confirm this node's leadership for all queued reads, unless such a round is in flight.

        ``chosen_through`` is the commit position that those reads must see. ``is_chosen`` is False if that slot is
        still being proposed.
        """
        if self.is_waiting or not (self._waiting or (is_chosen and self._followers_waiting)):
            return
        self.is_waiting = True
        if is_chosen:
            self._followers_asked, self._followers_waiting = self._followers_waiting, {}
        self._asked, self._waiting = self._waiting, []
        self._asked_at_s = now_s
        assert chosen_through >= self._slot, (chosen_through, self._slot)  # P5: the read position never goes back
        self._slot = chosen_through
        self._round += 1
        self._votes = set()
        self._ask(self._local_state.membership.voters)

    def on_confirmed(self, sender: NodeId, message: Confirmed) -> None:
        if message.ballot != self._ballot or message.round != self._round or not self.is_waiting:
            return
        if self._local_state.membership.is_voter(sender):
            self._votes.add(sender)
        if self._local_state.membership.is_quorum(self._votes):
            if self._asked:
                self._outbox.reads.append(ReadReady(self._slot, tuple(self._asked)))
            for follower, request in self._followers_asked.items():
                self._outbox.send(follower, ReadIndexReply(request, self._ballot, self._slot))
            self._asked, self._followers_asked, self.is_waiting = [], {}, False

    def resend(self, now_s: float) -> None:
        """Resend the current round's Confirm to the voters that have not replied in time."""
        if self.is_waiting and self._asked_at_s <= now_s - self._options.resend_interval_s:
            self._asked_at_s = now_s
            self._ask([voter for voter in self._local_state.membership.voters if voter not in self._votes])

    def refuse_all(self) -> None:
        """Refuse all pending reads, because this node is no longer the leader."""
        self._outbox.reads_refused.extend(self._asked)
        self._outbox.reads_refused.extend(self._waiting)
        self._asked = []
        self._waiting = []
        self._followers_asked, self._followers_waiting, self.is_waiting = {}, {}, False

    def _ask(self, voters: Collection[NodeId]) -> None:
        for voter in voters:
            self._outbox.send(voter, Confirm(self._ballot, self._round, self._local_state.is_watched))
