"""Decides which slots can be recovered from the surviving logs after voters are permanently lost.

The surviving logs are evaluated like the promises of phase 1, by the same code (``replication.promises``), but they may
not be a quorum. If the lost voters were fewer than a quorum, a survivor took part in every decision and nothing is lost
(P4). Otherwise the lost voters may have chosen values on their own: a slot that no survivor has is lost, and a
surviving value may be older than the chosen one. The cluster then cannot simply continue (see "Disaster
recovery" in docs/internals/reconfiguration.md).

A membership change in an open slot may have been chosen too, and its voters may have continued without any survivor.
The same test therefore applies to the new voters.

A slot that only may have been chosen is never reported as chosen.
"""

from collections.abc import Collection

import attrs

from .ballot import BALLOT_ZERO, BEFORE_LOG, NodeId, Slot
from .membership import Membership
from .messages import AcceptedSlot, Promise
from .replication.promises import Promises


@attrs.frozen(kw_only=True)
class SurvivingLog:
    """A summary of the log in one surviving data directory.

    Attributes:
        is_trusted: Whether the node could still vote. An untrusted node's records count, but a missing record proves
            nothing (P9).
        chosen_through: The node knows all slots up to here to be chosen.
        accepted: The values that the node accepted above ``chosen_through``.
        compacted_through: The log starts after this slot.
        installed_through: The slot of the last snapshot installed from a peer, if any.
    """

    node: NodeId
    is_trusted: bool
    chosen_through: Slot
    accepted: tuple[AcceptedSlot, ...]
    compacted_through: Slot = BEFORE_LOG
    installed_through: Slot = BEFORE_LOG

    def can_catch_up(self, witness: SurvivingLog) -> bool:
        """Return whether a witness (a log-only member) can catch up from this log.

        It can if it already has the slots that this log has compacted, or may skip them (W2).
        """
        floor = self.compacted_through
        return floor <= witness.chosen_through or floor > self.installed_through


@attrs.frozen(kw_only=True)
class RecoverableLog:
    """The part of the log that can be recovered.

    Attributes:
        memberships: The memberships that may have chosen the last slots: the newest one known to be chosen, followed by
            a change that may have been chosen.
        chosen_through: Slots up to here are certainly chosen.
        open_slots: The values of the following slots, without gaps. Each may have been chosen. None means that nothing
            was chosen in that slot, which gets a no-op.
        is_complete: Whether no chosen value is lost. If False, any slot above ``chosen_through`` may have lost one.
        left_out: Slots that have a surviving value but are dropped because they follow a lost slot.
    """

    memberships: tuple[Membership, ...]
    chosen_through: Slot
    open_slots: tuple[AcceptedSlot | None, ...]
    is_complete: bool
    left_out: tuple[Slot, ...]

    @property
    def through(self) -> Slot:
        """The last slot that can be recovered."""
        return Slot(self.chosen_through + len(self.open_slots))


def has_quorum(memberships: Collection[Membership], remains: Collection[SurvivingLog]) -> bool:
    """Return whether the survivors are a quorum in each of ``memberships``, and so need no disaster recovery."""
    return all(membership.is_quorum(_trusted(remains) - stranded(membership, remains)) for membership in memberships)


def judge(
    membership: Membership, remains: Collection[SurvivingLog], *, saved_through: Slot = BEFORE_LOG
) -> RecoverableLog:
    """Work out which slots can be recovered from the surviving logs.

    Args:
        membership: The newest membership that any survivor knows to be chosen.
        remains: The surviving logs.
        saved_through: The last slot that a backup covers.
    """
    chosen_through = max([saved_through, *(one.chosen_through for one in remains)])
    promises = Promises()
    for one in remains:
        promises.on_promise(one.node, Promise(BALLOT_ZERO, one.chosen_through, BEFORE_LOG, 0, 1, one.accepted))
    values, change, _ = promises.recovered_values(membership, above=chosen_through)
    memberships = (membership,) if change is None else (membership, change)
    trusted = _trusted(remains)
    have_lost_quorum = [one.is_quorum(set(one.voters) - trusted) for one in memberships]
    count = values.index(None) if have_lost_quorum[0] and None in values else len(values)
    reported = {record.slot for one in remains for record in one.accepted}
    return RecoverableLog(
        memberships=memberships,
        chosen_through=chosen_through,
        open_slots=tuple(values[:count]),
        is_complete=not any(have_lost_quorum),
        left_out=tuple(sorted(slot for slot in reported if slot > chosen_through + count)),
    )


def stranded(membership: Membership, remains: Collection[SurvivingLog]) -> set[NodeId]:
    """Return the witnesses that cannot catch up, because the slots they need survive only in snapshots."""
    states = [one for one in remains if one.is_trusted and one.node in membership.states]
    witnesses = [one for one in remains if one.node in membership.witnesses]
    return {one.node for one in witnesses if states and not any(state.can_catch_up(one) for state in states)}


def _trusted(remains: Collection[SurvivingLog]) -> set[NodeId]:
    return {one.node for one in remains if one.is_trusted}
