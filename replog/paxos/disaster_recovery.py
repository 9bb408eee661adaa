"""What is left of a log when a quorum of its voters is lost for ever: slots that are surely chosen, and that may be.

Those that are left are asked what a new leader would ask them, and what follows is decided by the same code
(``promises``). But they are no quorum, so the answer says less. Where the lost ones were fewer than a quorum, somebody
who is left took part in everything that was chosen, and nothing is lost (P4). Else a quorum may have been among the
lost ones alone: what they chose in a slot of which nothing is left is lost, and what is left of a slot may be an older
value than the one they chose. So nobody can go on as if nothing had happened (docs/PROTOCOL.md, "A lost quorum").

A change of members among the open slots may have been chosen, too. Then its voters have gone on behind it, and nobody
who is left was among them: what holds for the old voters has to hold for them as well.

Never: call anything chosen that only may be.
"""

from __future__ import annotations

from collections.abc import Collection

import attrs

from .ballot import BALLOT_ZERO, BEFORE_LOG, NodeId, Slot
from .membership import Membership
from .messages import AcceptedSlot, Promise
from .replication.promises import Promises
from .values import decode_membership


@attrs.frozen(kw_only=True)
class SurvivingLog:
    """What one directory says.

    Parameters
    ----------
    is_trusted: its node could still vote; of one that can't, everything counts but its silence (P9).
    chosen_through: it knows every slot up to here chosen.
    accepted: what it accepted above that.
    compacted_through: its log begins behind this slot.
    installed_through: where its state stood when it came from another node, if it did.
    """

    node: NodeId
    is_trusted: bool
    chosen_through: Slot
    accepted: tuple[AcceptedSlot, ...]
    compacted_through: Slot = BEFORE_LOG
    installed_through: Slot = BEFORE_LOG

    def can_teach(self, witness: SurvivingLog) -> bool:
        """Whether a witness goes on from this log: it lacks nothing below it, or need not have that (W2)."""
        floor = self.compacted_through
        return floor <= witness.chosen_through or floor > self.installed_through


@attrs.frozen(kw_only=True)
class Judgement:
    """What can be had back.

    Parameters
    ----------
    memberships: whose voters may have chosen what was chosen last: the newest that is known chosen, and behind it a
        change that may have been.
    chosen_through: slots up to here are surely chosen.
    open_slots: what stands above them, slot after slot without a gap. Each may have been chosen so; None: nothing was
        chosen there, and a no-op takes the place.
    is_complete: nothing that was chosen is lost; else something may be, in any slot above ``chosen_through``.
    left_out: slots above of which something is left, behind one that is lost: without that they make no sense.
    """

    memberships: tuple[Membership, ...]
    chosen_through: Slot
    open_slots: tuple[AcceptedSlot | None, ...]
    is_complete: bool
    left_out: tuple[Slot, ...]

    @property
    def through(self) -> Slot:
        """The last slot that can be had back."""
        return Slot(self.chosen_through + len(self.open_slots))


def has_quorum(memberships: Collection[Membership], remains: Collection[SurvivingLog]) -> bool:
    """Whether those that are left can go on by themselves, whichever of ``memberships`` was chosen last."""
    return all(membership.is_quorum(_trusted(remains) - stranded(membership, remains)) for membership in memberships)


def judge(membership: Membership, remains: Collection[SurvivingLog], *, saved_through: Slot = BEFORE_LOG) -> Judgement:
    """What can be had back from what is left of a log.

    Parameters
    ----------
    membership: the newest that anybody knows chosen.
    saved_through: a backup has what was chosen up to here.
    """
    chosen_through = max([saved_through, *(one.chosen_through for one in remains)])
    promises = Promises()
    for one in remains:
        promises.on_promise(one.node, Promise(BALLOT_ZERO, one.chosen_through, BEFORE_LOG, 0, 1, one.accepted))
    values, has_stop, _ = promises.plan(membership, above=chosen_through)
    last = values[-1] if has_stop else None
    change = None if last is None else decode_membership(last.value)
    memberships = (membership,) if change is None else (membership, change)
    trusted = _trusted(remains)
    have_lost_quorum = [one.is_quorum(set(one.voters) - trusted) for one in memberships]
    count = values.index(None) if have_lost_quorum[0] and None in values else len(values)
    reported = {record.slot for one in remains for record in one.accepted}
    return Judgement(
        memberships=memberships,
        chosen_through=chosen_through,
        open_slots=tuple(values[:count]),
        is_complete=not any(have_lost_quorum),
        left_out=tuple(sorted(slot for slot in reported if slot > chosen_through + count)),
    )


def stranded(membership: Membership, remains: Collection[SurvivingLog]) -> set[NodeId]:
    """Witnesses that lack slots which are in no log any more: a state has them, and helps no witness."""
    states = [one for one in remains if one.is_trusted and one.node in membership.states]
    witnesses = [one for one in remains if one.node in membership.witnesses]
    return {one.node for one in witnesses if states and not any(state.can_teach(one) for state in states)}


def _trusted(remains: Collection[SurvivingLog]) -> set[NodeId]:
    return {one.node for one in remains if one.is_trusted}
