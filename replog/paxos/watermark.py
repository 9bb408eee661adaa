"""What a node has written, in two numbers, and what others remember of that.

A disk that is set back (a snapshot of a machine is restored, an older copy of a directory takes its place) has lost
promises and acceptances that others rest on, and nothing on it says so. The others can: they have heard of them.

Rule protected: a node that can't trust its memory does not vote (P9).

Never: take a word for more than it was when it was given.
"""

from __future__ import annotations

import msgspec

from .ballot import BALLOT_ZERO, BEFORE_LOG, Ballot, Slot
from .messages import Name


class Watermark(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """How far a node's log goes, or its state, and the highest ballot that it has promised.

    ``incarnation``: of its directory; another one never had any of it.
    """

    log_through: Slot = BEFORE_LOG
    promise: Ballot = BALLOT_ZERO
    incarnation: Name = b""

    def lack_of(self, remembered: Watermark) -> str:
        """Empty, or what a node that has this has lost of what it once said that it had."""
        if self.incarnation != remembered.incarnation:
            return ""
        if self.log_through < remembered.log_through:
            return f"its log went to slot {remembered.log_through:,} once, and ends at {self.log_through:,} now"
        if self.promise < remembered.promise:
            return f"it promised ballot {remembered.promise} once, and knows of none above {self.promise} now"
        return ""


NO_MEMORY = Watermark()
"""Of whom nothing was heard, or who is told nothing."""
