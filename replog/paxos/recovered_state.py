"""The durable Paxos state that a replica starts from."""

import msgspec

from .ballot import Ballot, Slot
from .membership import Membership
from .messages import AcceptedSlot


class RecoveredState(msgspec.Struct, frozen=True):
    """The Paxos state that the log store reads from disk when it is opened.

    Attributes:
        promise: The highest durable promise.
        chosen_through: The stored commit position. Every uncompacted slot up to it has a record.
        compacted_through: Slots up to here are compacted.
        accepted: The records above ``chosen_through``, ascending, without corrupt ones.
        damaged_chosen: Chosen slots with corrupt records, which are repaired from peers (P10). If it includes
            ``compacted_through``, the state is older than the start of the log and a snapshot is fetched.
        damaged_reason: Why this node must not vote, or empty: its promise or an unchosen record is corrupt (P9, P10).
        membership: The newest membership known to be chosen.
        log_time_ms: The newest timestamp among the chosen slots that are not applied yet (P11).
        incarnation: The id of the data directory; empty if it has none (P9).
    """

    promise: Ballot
    chosen_through: Slot
    compacted_through: Slot
    accepted: tuple[AcceptedSlot, ...]
    damaged_chosen: tuple[Slot, ...]
    damaged_reason: str
    membership: Membership
    log_time_ms: int = 0
    incarnation: bytes = b""
