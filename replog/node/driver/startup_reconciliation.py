"""Reconcile the positions of the log store and the state store at startup, in production and in the simulator.

The state may be ahead of the log's ``chosen_through``, which is only a hint written with the next transaction. A crash
may also occur after a snapshot is installed but before the log's compaction point follows (see "Installing a
snapshot" in docs/internals/state-storage.md). The state may be behind the log's first slot if an operator removed a
corrupt state.
"""

from functools import reduce

import msgspec

from replog.errors import Damaged, Lacking, StorageFull
from replog.paxos.ballot import Slot
from replog.paxos.effects import LogWrite
from replog.paxos.membership import Membership, newest
from replog.paxos.recovered_state import RecoveredState
from replog.paxos.values import STAMPS_SLOTS, decode_membership, stamp_of
from replog.storage.log.interface import LogStore


def reconcile(
    log: LogStore, applied_through: Slot, installed_through: Slot, membership: Membership | None = None
) -> RecoveredState:
    """Advance the log to at least the state's applied slot, at startup.

    Returns the recovered log, and the newest timestamp among its slots that are chosen but not applied.

    Args:
        membership: The membership stored in the state, if it has ever changed (M12).

    Raises:
        Lacking: The log has no free space for the update.
    """
    try:
        recovered = _at_one_position(log, applied_through, installed_through, membership)
    except StorageFull as error:  # happens only while another process reads the log, so a restart can succeed
        raise Lacking(
            f"the node cannot start because its log has no free space: {error} Another process that is reading the "
            "log, such as `replog verify`, prevents the reuse of free space. The stored data is intact: start the "
            "node again when that process has finished."
        ) from error
    return msgspec.structs.replace(
        recovered,
        log_time_ms=_newest_stamp(log, applied_through, recovered),
        incarnation=log.identity.incarnation,
    )


def _newest_stamp(log: LogStore, applied_through: Slot, recovered: RecoveredState) -> int:
    """Return the newest timestamp in the chosen but unapplied log entries, so that log time never goes back (P11)."""
    last = recovered.chosen_through
    above = max(applied_through, recovered.compacted_through, last - STAMPS_SLOTS)
    unapplied = range(above + 1, last + 1)
    return max((_stamp_at(log, Slot(number)) for number in unapplied), default=0)


def _stamp_at(log: LogStore, slot: Slot) -> int:
    try:
        found = log.read(slot, slot, slots_max=1, bytes_max=1)
    except Damaged:
        return 0  # the slot is repaired before it is applied
    return stamp_of(found[0].value) if found else 0


def _at_one_position(
    log: LogStore, applied_through: Slot, installed_through: Slot, state_membership: Membership | None
) -> RecoveredState:
    """Advance the log to at least the state's position, and return the recovered log.

    Up to ``installed_through`` the state came from a peer's snapshot. Those slots are chosen, but the local entries may
    be proposals that lost (P6), so they are dropped. Slots applied above that came from this log, so they are marked as
    chosen. Missing or corrupt ones are repaired like any chosen slot (P10). They are not compacted away, because a
    lagging state may need the slots below (W1).

    An empty log starts at the state's position. If the log starts above the state, the last compacted slot is marked as
    corrupt, so that only a peer's snapshot can fill the gap.
    """
    recovered = log.recover()
    if installed_through > recovered.compacted_through:
        log.install_floor(installed_through, newest(recovered.membership, state_membership))
        recovered = log.recover()
    if applied_through < recovered.compacted_through:
        damaged = (recovered.compacted_through, *recovered.damaged_chosen)
        return msgspec.structs.replace(recovered, damaged_chosen=damaged)
    if applied_through <= recovered.chosen_through:
        return recovered
    membership = newest(_newest_membership(recovered, applied_through), state_membership)
    if recovered.accepted or recovered.chosen_through > recovered.compacted_through:
        log.write([LogWrite(None, (), applied_through, membership)])
    else:
        log.install_floor(applied_through, membership)
    return log.recover()


def _newest_membership(recovered: RecoveredState, applied_through: Slot) -> Membership:
    """Return the newest chosen membership, including those in slots that the state has applied."""
    found = [decode_membership(record.value) for record in recovered.accepted if record.slot <= applied_through]
    return reduce(newest, found, recovered.membership)
