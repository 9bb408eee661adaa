"""What this node knows of itself: who it is, who else belongs, whether it votes, and how far it has come.

Each of these facts is kept once, here. The replica alone writes it, through the ``on_...`` doors; the roles hold the
same record and only read it, so none of them can be behind another. Rules protected: positions only rise, and what is
chosen is never beyond what is taught (P7, P8); a node that can't trust its memory does not vote (P9, P10); the rounds
that it may vote in are those of its membership's era (M3, M6).

Positions in the log: what a node knows of it only grows as long as the node lives.

A position that went back would make a slot that is known chosen open again, and the next proposal would be written over
it (P5, P7). So whoever keeps one names it in ``rising``, and a lower one is an error at the place that sets it.

It is asked where a position is written and not where it is read: a role reads them for every message, and a descriptor
that looks at both would take a hundred times as long as a plain attribute.

Never: be set back.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, ClassVar

from replog.paxos.ballot import BEFORE_LOG, ERA_ROUNDS, NodeId, Slot
from replog.paxos.membership import Membership
from replog.paxos.messages import AcceptedSlot
from replog.paxos.recovered_state import Recovered

_set = object.__setattr__


class Monotonic:
    """Base of what keeps positions; those in ``rising`` are never set back."""

    rising: ClassVar[frozenset[str]]

    def __setattr__(self, name: str, value: Any) -> None:
        if name in self.rising:
            before = getattr(self, name, BEFORE_LOG)
            assert value >= before, (name, value, before)
        _set(self, name, value)


class LocalState(Monotonic):
    """One node's own facts; read by every role, written by ``Replica``."""

    rising = frozenset({"chosen_through", "taught_through", "compacted_through", "applied_through"})

    def __init__(self, node: NodeId, recovered: Recovered) -> None:
        self.node = node
        self.incarnation = recovered.incarnation
        self._damaged_reason = recovered.damaged_reason
        self._is_doubted = False
        self.awaited_peers: tuple[NodeId, ...] = ()
        """The peers that this node must ask whether it was reformatted before it votes (P9)."""
        self._follow(recovered.membership)
        self.changed_at = BEFORE_LOG
        """The slot of the membership in force, or a later one that a state stood at; unknown after a start."""
        self.damaged = frozenset(recovered.damaged_chosen)
        """Slots up to ``chosen_through`` whose records are damaged here (P10)."""
        self.chosen_through = recovered.chosen_through
        """Every slot up to here is known chosen and was durable here."""
        self.taught_through = recovered.chosen_through
        """Known chosen, and durable here once every write asked for is."""
        self.installing_through = BEFORE_LOG
        """A whole state up to here is being installed: all of it is chosen, and about to leave the log."""
        self.compacted_through = recovered.compacted_through
        self.applied_through = BEFORE_LOG
        """How far the state machine has come: what it has applied, it does not need from the log."""

    def _follow(self, membership: Membership) -> None:
        self.membership = membership
        self.rounds_begin = membership.era * ERA_ROUNDS
        """Ballots of rounds below this belong to memberships before the one in force."""
        self.rounds_end = self.rounds_begin + ERA_ROUNDS
        """Ballots of this round and above belong to a membership that is not released here yet."""
        self.is_lone_voter = membership.voters == (self.node,)
        self.witnesses = frozenset(membership.witnesses)
        """Members that keep the log and no state (``retention``)."""
        self.is_witness = self.node in self.witnesses
        self.abstain_reason = self._damaged_reason or self._foreign_reason
        """Empty, or why this node does not vote (P9, P10, M7)."""
        self.is_voting = self._may_vote

    @property
    def _foreign_reason(self) -> str:
        """M7: whose directory counts, the log says; a node must not answer for another one's promises."""
        known = self.membership.described_as(self.node).incarnation
        if not known or not self.incarnation or known == self.incarnation:
            return ""
        return f"the members know n{self.node} by another directory (incarnation {known.hex()[:8]})"

    @property
    def _may_vote(self) -> bool:
        is_trusted = not (self.abstain_reason or self._is_doubted or self.awaited_peers)
        return self.node in self.membership.voters and is_trusted

    @property
    def may_lead(self) -> bool:
        """Whether it votes, and keeps the state that a leader serves from."""
        return self.is_voting and not self.is_witness

    def check_invariants(self) -> None:
        """What holds between two inputs."""
        chosen_through = self.chosen_through
        assert self.compacted_through <= chosen_through, (self.compacted_through, chosen_through)  # P7
        assert chosen_through <= self.taught_through, (chosen_through, self.taught_through)  # P8
        assert self.is_voting == self._may_vote, (self.membership, self.abstain_reason)  # P9
        for slot in self.damaged:
            assert self.compacted_through <= slot <= chosen_through, self.damaged

    def on_doubted(self, *, is_doubted: bool) -> None:
        """Others may remember more of this node than it has; unlike what makes it abstain, that may pass (P9)."""
        self._is_doubted = is_doubted
        self.is_voting = self._may_vote

    def on_peers_awaited(self, peers: Sequence[NodeId]) -> None:
        self.awaited_peers = tuple(peers)
        self.is_voting = self._may_vote

    def on_distrusted(self, reason: str) -> None:
        """Abstain from now on, under every membership (P9)."""
        self._damaged_reason = self.abstain_reason = reason
        self.is_voting = self._may_vote

    def on_membership(self, membership: Membership, slot: Slot) -> None:
        assert membership.version > self.membership.version, (membership, self.membership)
        self._follow(membership)
        self.changed_at = slot

    def on_chosen(self, through: Slot) -> None:
        self.chosen_through = through
        if through > self.taught_through:
            self.taught_through = through

    def on_taught(self, through: Slot) -> None:
        self.taught_through = through

    def on_applied(self, through: Slot) -> None:
        self.applied_through = through

    def on_compacted(self, through: Slot) -> None:
        """What is gone can't be damaged any more."""
        self.compacted_through = max(self.compacted_through, through)
        if self.damaged:
            self.damaged = frozenset(slot for slot in self.damaged if slot > through)

    def on_installing(self, through: Slot) -> None:
        """A state is whole and about to be installed, or (``BEFORE_LOG``) none is any more."""
        self.installing_through = through

    def on_installed(self, through: Slot) -> None:
        """A state stands at ``through``: everything up to it is chosen, applied and gone from the log."""
        self.installing_through = BEFORE_LOG
        self.applied_through = max(self.applied_through, through)
        self.on_chosen(max(self.chosen_through, through))
        self.on_compacted(through)

    def on_damaged(self, slot: Slot) -> None:
        """Only a slot that is here can be damaged."""
        if self.compacted_through < slot <= self.chosen_through:
            self.damaged |= {slot}

    def on_stored(self, records: Sequence[AcceptedSlot]) -> Sequence[Slot]:
        """These are durable; returns whose damage that has repaired."""
        if not self.damaged:
            return ()
        repaired = self.damaged.intersection(record.slot for record in records)
        self.damaged -= repaired
        return sorted(repaired)
