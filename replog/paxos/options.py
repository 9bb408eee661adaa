"""The limits and timeouts of the consensus core."""

import math
from typing import Final

import attrs
from attrs.validators import ge, gt

from .option_validation import with_type_checks

ACCEPT_AHEAD_MAX: Final = 16_384
"""The upper bound of ``accept_ahead_slots_max``, well below the limit on the slots that a peer may report."""


@attrs.frozen(kw_only=True, field_transformer=with_type_checks)
class PaxosOptions:
    """The limits and timeouts of a replica. They must be the same on every member of a cluster.

    Raises:
        ValueError: A limit is not positive, or two limits contradict each other.
    """

    heartbeat_interval_s: float = attrs.field(default=0.1, validator=gt(0.0))
    """How often a node sends heartbeats to its peers. One interval is one round."""
    election_rounds: int = attrs.field(default=3, validator=ge(1))
    """Heartbeat rounds without a live leader before a node takes over; a closed connection skips this wait.

    A round trip, including queueing delays, must take less than this number of rounds minus one.
    """
    patience_max_s: float = attrs.field(default=0.06, validator=gt(0.0))
    """The longest random backoff that keeps two candidates from starting an election at the same time."""
    resend_interval_s: float = attrs.field(default=0.25, validator=gt(0.0))
    """The time after which an unanswered read confirmation or catch-up request is resent; must exceed a round trip.

    A Prepare or an Accept is resent this long after a later reply shows that the peer must have received it. Requests
    for snapshot chunks back off exponentially from this value.
    """
    disk_stall_s: float = attrs.field(default=1.0, validator=gt(0.0))
    """A log write pending for this long makes a leader transfer leadership and keeps a follower from taking over.

    A leader that hears from no quorum steps down after the same time.
    """
    clock_offset_max_s: float = attrs.field(default=5.0, validator=gt(0.0))
    """A node whose clock is further than this from the quorum's logs a warning and leads only if no other can."""
    apply_stall_rounds: int = attrs.field(default=30, validator=ge(1))
    """Heartbeat rounds without applying any waiting slot before a leader transfers leadership to a healthy node."""
    priority_wait_rounds: int = attrs.field(default=30, validator=ge(1))
    """Heartbeat rounds for which a node with a higher ``leader_priority`` must be healthy and up to date before the
    leader transfers leadership to it. The wait doubles with each recent transfer, up to 64 times this value.
    """

    window_slots: int = attrs.field(default=64, validator=ge(1))
    """The most slots that may be proposed but not yet chosen."""
    window_bytes: int = attrs.field(default=16 * 2**20, validator=ge(1))
    """The most bytes that may be proposed but not yet chosen; at least ``batch_bytes_max``."""
    undurable_slots_max: int = attrs.field(default=1, validator=ge(1))
    """The most proposed slots that may wait for the leader's own fsync. The next batch grows in the meantime."""
    hold_s: float = attrs.field(default=0.001, validator=ge(0.0))
    """How long a batch that is smaller than recent ones waits for more submissions; 0 disables the wait."""
    batch_bytes_max: int = attrs.field(default=2**20, validator=ge(1))
    """The most bytes in one batch. A larger submission is refused."""
    batch_submissions_max: int = attrs.field(default=4096, validator=ge(1))
    """A batch holds at most this many submissions."""
    queue_submissions_max: int = attrs.field(default=16384, validator=ge(1))
    """The most submissions that may wait for a slot; more are refused as overload."""
    queue_bytes_max: int = attrs.field(default=32 * 2**20, validator=ge(1))
    """The most bytes of submissions that may wait for a slot; more are refused as overload."""
    peer_in_flight_bytes_max: int = attrs.field(default=8 * 2**20, validator=ge(1))
    """The most bytes of unacknowledged Accepts per peer. A peer that falls further behind catches up from the log.

    The same limit applies to the catch-up messages or snapshot chunks that are in flight to a peer.
    """
    accept_ahead_slots_max: int = attrs.field(default=256, validator=ge(1))
    """How many slots beyond its own commit position an acceptor accepts; at least ``window_slots``."""
    piece_bytes_max: int = attrs.field(default=2**20, validator=ge(1))
    """The most bytes of values in one Promise or catch-up message. A single larger value is sent alone."""
    piece_slots_max: int = attrs.field(default=1024, validator=ge(1))
    """The most slots in one Promise or catch-up message."""
    reads_waiting_max: int = attrs.field(default=16384, validator=ge(1))
    """The most linearizable reads that may be pending; more are refused as overload."""
    are_invariants_checked: bool = False
    """Whether the core checks all its invariants after each input. Meant for tests and simulation."""

    @property
    def election_timeout_s(self) -> float:
        """How long a leader may be silent before it is replaced. Heartbeat replies that take longer are ignored."""
        return self.election_rounds * self.heartbeat_interval_s

    @property
    def leader_patience_rounds(self) -> int:
        """The number of rounds after which a leader that reaches no quorum steps down.

        This does not delay failover: the leader reports that it has no quorum, so a node that reaches one takes over
        after ``election_rounds``. If none does, the followers may be waiting for their disks, and they get the same
        allowance as the leader's own disk (``disk_stall_s``).
        """
        return max(self.election_rounds, math.ceil(self.disk_stall_s / self.heartbeat_interval_s))

    @property
    def open_slots_max(self) -> int:
        """The most slots that a node may hold above its commit position.

        A new leader holds the slots that it adopts in phase 1, its own first entry (the barrier), and the proposals
        that peers may choose before its own fsync. A restarted node may hold twice that, because the stored commit
        position is one write older than the stored records. A leader that adopts more than ``accept_ahead_slots_max``
        slots delays its barrier, so repeated elections add nothing.
        """
        return 2 * (self.accept_ahead_slots_max + 1 + self.undurable_slots_max)

    def __attrs_post_init__(self) -> None:
        if self.accept_ahead_slots_max > ACCEPT_AHEAD_MAX:
            raise ValueError(f"accept_ahead_slots_max must be at most {ACCEPT_AHEAD_MAX:,}")
        if self.accept_ahead_slots_max < self.window_slots:
            raise ValueError(
                f"accept_ahead_slots_max ({self.accept_ahead_slots_max}) must be at least window_slots "
                f"({self.window_slots}): otherwise followers would reject proposals that the leader may send"
            )
        if self.window_bytes < self.batch_bytes_max:
            raise ValueError(
                f"window_bytes ({self.window_bytes}) must hold at least one batch (batch_bytes_max "
                f"{self.batch_bytes_max})"
            )
