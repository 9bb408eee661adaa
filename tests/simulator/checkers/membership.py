"""Checks that votes are counted under the correct membership, by observing committed slots, proposals and votes.

Each ballot belongs to one membership version (its era), whose voters form its quorums. The earlier slots determine the
membership in force at a slot. A slot is chosen only if these two memberships are the same.
"""

from collections import Counter
from collections.abc import Collection
from itertools import pairwise
from typing import NamedTuple

from replog.paxos.ballot import BEFORE_LOG, Ballot, NodeId, Slot, node_name
from replog.paxos.membership import Membership
from replog.paxos.messages import Accept, AcceptedSlot
from replog.paxos.values import decode_membership

from .violations import violation


class _Decided(NamedTuple):
    """The ballot and value checksum with which a quorum first chose a slot."""

    ballot: Ballot
    crc: int


class MembershipChecker:
    """Tracks the sequence of memberships in one simulation and checks the reconfiguration rules."""

    def __init__(self, founders: Membership) -> None:
        self.released = [founders]
        """The memberships that any node has released, indexed by era."""
        self._proposed: set[Membership] = set()
        self._stops: dict[Ballot, Slot] = {}
        self._highest: dict[Ballot, Slot] = {}
        self._decided: dict[Slot, _Decided] = {}

    @property
    def newest(self) -> Membership:
        return self.released[-1]

    @property
    def possibly_needed(self) -> list[Membership]:
        """The memberships whose quorums may be needed: the newest, its predecessor and any proposed successor."""
        return [*self.released[-2:], *(one for one in self._proposed if _follows(one, self.newest))]

    def count_changes(self) -> Counter[str]:
        """Count the committed membership changes by kind."""
        count: Counter[str] = Counter()
        for old, new in pairwise(self.released):
            added = set(new.members) - set(old.members)
            promoted = set(new.voters) - set(old.voters)
            count["member_added"] += len(added)
            count["member_promoted"] += len(promoted)
            count["member_removed"] += len(set(old.members) - set(new.members))
            count["witness_added"] += len(added.intersection(new.witnesses))
            count["witness_promoted"] += len(promoted.intersection(new.witnesses))
        return count

    def of(self, ballot: Ballot) -> Membership:
        """Return the membership whose voters count for ``ballot``. Report a violation if it is uncommitted (M3)."""
        if ballot.era >= len(self.released):
            raise violation(
                "ballots use a committed membership",
                f"{ballot} is in use, but its membership version is not committed (M3)",
            )
        return self.released[ballot.era]

    def on_released(self, record: AcceptedSlot) -> None:
        """Record any membership change in the committed slot ``record``. Called once for each slot, in log order."""
        membership = decode_membership(record.value)
        if membership is not None and _follows(membership, self.newest):
            self.released.append(membership)

    def on_followed(self, node: NodeId, membership: Membership) -> None:
        """Check that a node's current membership is the one that the log defines for that version (compare-and-set)."""
        if membership.version > len(self.released) or self.released[membership.version - 1] != membership:
            raise violation(
                "one membership per version",
                f"{node_name(node)} uses {membership}, but the log has a different membership with that version",
            )

    def on_accept_sent(self, message: Accept) -> None:
        """Check that a leader proposes nothing after its own membership change at the same ballot (M1)."""
        ballot = message.ballot
        slot = message.slot
        highest = max(self._highest.get(ballot, BEFORE_LOG), slot)
        self._highest[ballot] = highest
        membership = decode_membership(message.value)
        if membership is not None and _follows(membership, self.of(ballot)):
            self._stops[ballot] = slot
            self._proposed.add(membership)
        if highest > self._stops.get(ballot, highest):
            raise violation(
                "no proposal after a membership change",
                f"{ballot} proposes slot {highest} after its own membership change in slot {self._stops[ballot]} (M1)",
            )

    def on_voted(self, record: AcceptedSlot, holders: Collection[NodeId]) -> None:
        """Check, after a new vote, that all quorums for a slot agree on its value and its membership."""
        if (membership := decode_membership(record.value)) is not None:
            self._proposed.add(membership)  # a later leader can adopt it, even if no Accept was ever sent
        if not self.of(record.ballot).is_quorum(holders):
            return
        first = self._decided.setdefault(record.slot, _Decided(record.ballot, record.crc))
        if first.crc != record.crc:
            raise violation(
                "one chosen value per slot",
                f"slot {record.slot} is chosen at {first.ballot} and, with another value, at {record.ballot} (P5)",
            )
        if first.ballot.era != record.ballot.era:
            raise violation(
                "one membership per slot",
                f"slot {record.slot} is chosen at {first.ballot} and under another membership at {record.ballot} (M2)",
            )

    def is_chosen(self, slot: Slot) -> bool:
        """Return whether a quorum of the current membership has accepted ``slot``.

        All earlier slots must already have been reported as committed, because they determine that membership.
        """
        decided = self._decided.get(slot)
        return decided is not None and decided.ballot.era == self.newest.era


def _follows(membership: Membership, current: Membership) -> bool:
    """Return whether ``membership`` is the version right after ``current``, independently of the code under test."""
    return membership.version == current.version + 1
