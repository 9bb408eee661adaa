"""``ReplicaStatus``, the one value that observers read from the consensus core.

Status reports, metrics, health checks and the simulator's checks call ``Replica.status`` once per observation, so all
that they report describes the same instant. The call visits every role and every peer. Code that runs in each turn
therefore reads the properties of ``Replica`` instead.
"""

from collections.abc import Mapping

import msgspec

from .ballot import Ballot, NodeId, Slot
from .disk_rollback import Watermark
from .membership import Membership
from .replication.proposer import Role
from .replication.state_digest_comparison import Contradiction
from .shared.outbox import Size
from .shared.peers import Peer


class PeerStatus(msgspec.Struct, frozen=True, kw_only=True):
    """What a replica knows about one other member."""

    is_heard: bool
    """Whether the peer recently sent a heartbeat, a reply or part of a large message."""
    is_connected: bool
    """Whether the peer has answered a heartbeat since its connection opened."""
    is_abstaining: bool
    """Whether the peer distrusts its disk and has stopped voting. To vote, it must rejoin under a new id."""
    round_trip_s: float
    """The round-trip time of the last heartbeat that the peer answered, however late; 0 before the first."""
    distance_s: float
    """The shortest round trip of the last few seconds, which excludes brief queueing and pauses."""
    is_reached: bool
    """Whether messages recently passed in both directions, however slowly."""
    reaches: tuple[NodeId, ...] | None
    """The voters that the peer reaches, including itself. None if it is not reached, or its release does not say."""
    is_link_too_slow: bool
    """Whether the peer keeps falling further behind this node, while messages queue on the link between them."""
    applied_through: Slot | None
    """The applied position in the peer's last reply, or None before the first. It may have disconnected since."""
    watermark: Watermark
    """The log position and promise that the peer has reported as durable. Its ``incarnation`` is empty."""
    heard_before: Slot
    """The highest slot that the peer had reported having when the current connection opened."""

    @classmethod
    def of(cls, peer: Peer, *, heard_since: int) -> PeerStatus:
        """Return the status of ``peer``. A sign of life counts from heartbeat round ``heard_since`` on."""
        return cls(
            is_heard=peer.is_heard(since=heard_since),
            is_connected=peer.reply is not None,
            is_abstaining=peer.reply is not None and peer.reply.is_abstaining,
            round_trip_s=peer.link.round_trips_s[-1] if peer.link.round_trips_s else 0.0,
            distance_s=peer.link.distance_s,
            is_reached=peer.is_reached,
            reaches=peer.link.reaches if peer.is_reached else None,
            is_link_too_slow=peer.is_reached and peer.link.is_too_slow,
            applied_through=peer.applied_through,
            watermark=peer.remembered(b""),
            heard_before=peer.heard_before,
        )


class ReplicaStatus(msgspec.Struct, frozen=True, kw_only=True):
    """A copy of a replica's state at one instant. Later events do not change it."""

    # --- leadership ---

    role: Role
    leader: NodeId | None
    """The current leader (this node while it leads), or None if no live leader is known."""
    unreached_leader: NodeId | None
    """The live leader that a peer follows, if the link between it and this node is cut in either direction."""
    promise: Ballot
    is_quorum_heard: bool
    """Whether this node is, or follows, a leader that reaches a quorum. Updated in each heartbeat round."""
    extra_wait_s: float
    """How much the election timeout has grown, because several voters have paused lately."""

    # --- membership ---

    membership: Membership
    peers: Mapping[NodeId, PeerStatus]
    """The other members by id, ascending."""
    is_voting: bool
    is_witness: bool
    awaited_peers: tuple[NodeId, ...]
    """The peers that must have the chance to report a wiped data directory before this node votes (P9)."""
    is_settled: bool
    """Whether this node leads and knows that the cluster no longer needs any removed member (M9)."""

    # --- log and state ---

    chosen_through: Slot
    compacted_through: Slot
    goal: Slot
    """The catch-up target: the highest slot that this node or any peer has reported as chosen."""
    is_left_behind: bool
    """Whether ``goal`` is more than ``PaxosOptions.accept_ahead_slots_max`` slots ahead of ``chosen_through``."""
    fetched_bytes: int | None
    """The bytes received of the snapshot that is being fetched, or None if no transfer is running."""
    contradiction: Contradiction | None
    """The voters whose state digest differs from this node's; None if none does or a majority shares ours."""
    agreed_through: Slot
    """The last slot at which a quorum is known to have the same state digest as this node."""

    # --- disk ---

    is_storage_full: bool
    """Whether this node refuses new commands because its disk is nearly full."""
    is_disk_stuck: bool
    """Whether the disk has been stalled for so long that it is presumed dead rather than slow."""
    oldest_write_at_s: float | None
    """The monotonic time at which the oldest log write that is not durable yet was requested; None if there is none."""

    # --- clocks ---

    clock_offset_ms: int | None
    """How far this node's wall clock is ahead of the quorum clock, or None if that is unknown (P11)."""
    is_clock_astray: bool
    """Whether this node's wall clock is doubted, or is more than ``clock_offset_max_s`` from the quorum clock."""
    log_time_ahead_ms: int
    """How far log time is ahead of the quorum clock; 0 unless the lead exceeds ``clock_offset_max_s``."""
    log_time_now_ms: int
    """The log time that a batch would have got at the last tick."""

    # --- queues ---

    slots_in_flight: int
    submissions_waiting: int
    """The number of queued submissions that have no slot yet."""
    sizes: tuple[Size, ...]
    """The size and limit of each in-memory collection. The limits depend only on the options."""

    # --- counters since the replica was created ---

    ballots_begun: int
    times_leader: int
    damaged_received: int
    batches_held: int
    """Batches that were delayed to collect more submissions; see ``PaxosOptions.hold_s``."""

    @property
    def is_leading(self) -> bool:
        return self.role is Role.LEADING

    def oldest_write_age_s(self, now_s: float) -> float:
        """Return the age of the oldest log write that is not durable yet, or 0 if there is none."""
        return 0.0 if self.oldest_write_at_s is None else now_s - self.oldest_write_at_s
