"""Watermarks, which detect a disk that was rolled back.

Restoring a VM snapshot or an old copy of a data directory loses promises and votes that other nodes depend on, and the
disk shows no trace of that. Peers can detect the loss, because they remember the highest slot and ballot that the node
reported. A node that has lost data does not vote (P9).

A peer's record must never claim more than the node had made durable when it reported.
"""

from typing import NamedTuple

import msgspec

from .ballot import BALLOT_ZERO, BEFORE_LOG, Ballot, Slot
from .messages import Name


class Watermark(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The highest slot in a node's log or state, and the highest ballot that the node has promised.

    ``incarnation`` identifies the data directory. Watermarks of different directories are not comparable.
    """

    log_through: Slot = BEFORE_LOG
    promise: Ballot = BALLOT_ZERO
    incarnation: Name = b""

    def lack_of(self, remembered: Watermark) -> str:
        """Describe how this node's log or promise is behind what a peer ``remembered`` of it; empty if it is not."""
        if self.incarnation != remembered.incarnation:
            return ""
        if self.log_through < remembered.log_through:
            return f"its log had reached slot {remembered.log_through:,}, but now ends at {self.log_through:,}"
        if self.promise < remembered.promise:
            return f"it had promised ballot {remembered.promise}, but its highest promise is now {self.promise}"
        return ""


EMPTY_WATERMARK = Watermark()
"""The empty watermark, used when nothing is known about a node or nothing should be compared."""


class SuspectedRollback(NamedTuple):
    """A peer's unverified claim that this node has lost data.

    Attributes:
        had: This node's highest slot and promised ballot when it was last able to send anything to that peer.
        at_s: The monotonic time of the peer's latest claim.
    """

    had: Watermark
    at_s: float
