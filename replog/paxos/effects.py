"""The output of the core: the work that a replica requires of its driver, and the order in which to do it.

``Effects`` is modelled on ``Ready`` in etcd's raft. The driver delivers events, takes one ``Effects``, performs it, and
reports completion through ``Replica.on_written`` and the other ``on_...`` methods.
"""

import enum
from typing import Any

import msgspec

from .ballot import Ballot, NodeId, Slot
from .membership import Membership
from .messages import AcceptedSlot, Outbound


class LogWrite(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """One atomic transaction of the log store.

    The write-ahead journal stores this struct as it is, so a new field must come last and have a default.

    Attributes:
        promise: The new promise, or None if it has not changed.
        slots: Accepted values to store, ascending by slot within a ballot. A later record replaces an earlier one.
        chosen_through: The new commit position, or None. It is only a hint: peers can supply it again.
        membership: A newly chosen membership, or None. The node restarts with the newest one.
    """

    promise: Ballot | None
    slots: tuple[AcceptedSlot, ...]
    chosen_through: Slot | None
    membership: Membership | None = None


class ReadSlots(msgspec.Struct, frozen=True, gc=False):
    """A request to read chosen slots from the log for peer ``target``. The driver then calls ``Replica.on_slots_read``.

    The driver stops at ``slots_max`` or ``bytes_max``, but returns at least one slot, whatever its size.
    """

    target: NodeId
    from_slot: Slot
    through: Slot
    slots_max: int
    bytes_max: int


class SendChunk(msgspec.Struct, frozen=True, gc=False):
    """A request that the driver read ``snapshot`` at byte ``position`` and send that chunk to the peer ``target``.

    ``is_witness`` says that the peer is a log-only member, according to its ``FetchSnapshot`` request. The driver
    asks ``Replica.next_chunks`` how much to send, and calls ``Replica.on_chunk_sent`` afterwards.
    """

    target: NodeId
    snapshot: bytes
    position: int
    is_witness: bool = False


class ReceivedChunk(msgspec.Struct, frozen=True, gc=False):
    """A request to store one chunk of an incoming snapshot. The driver then calls ``Replica.on_chunk_stored``.

    A chunk at position 0 starts a new snapshot. After the last chunk, the driver durably replaces the state, durably
    compacts the log up to the snapshot's slot, and calls ``Replica.on_state_installed`` (see "Installing a
    snapshot" in docs/internals/state-storage.md).
    If it has already applied that slot, it calls ``on_state_skipped`` instead.
    """

    snapshot: bytes
    applied_through: Slot
    position: int
    is_last: bool
    data: bytes
    count: int = 1
    """The number of chunk messages that were joined into this one."""


class Refusal(enum.Enum):
    """Why a submission or read was refused. A refused request is definitely not executed."""

    NOT_LEADER = "not_leader"
    OVERLOADED = "overloaded"
    TOO_LARGE = "too_large"
    STORAGE_FULL = "storage_full"


class NoHandOver(msgspec.Struct, frozen=True, gc=False):
    """Why a leadership transfer was refused. ``may_pass`` means that a retry may succeed after a few heartbeats."""

    reason: str
    may_pass: bool = False


class NoChangeCode(enum.Enum):
    """Machine-readable reasons for refusing a membership change (M10)."""

    NOT_LEADER = "not_leader"
    IMPOSSIBLE = "impossible"
    OTHER_VERSION = "other_version"
    NO_VOTERS = "no_voters"
    TWO_ROLES = "two_roles"
    ID_USED = "id_used"
    NO_LEARNER = "no_learner"
    NOTHING_TO_DO = "nothing_to_do"
    CHANGE_OPEN = "change_open"
    ABSTAINING = "abstaining"
    BEHIND = "behind"
    NO_QUORUM = "no_quorum"
    ADDRESS_TAKEN = "address_taken"
    NO_ADDRESS = "no_address"
    OTHER_INCARNATION = "other_incarnation"
    KEEPS_STATE = "keeps_state"
    FEW_STATES = "few_states"


class NoChange(msgspec.Struct, frozen=True):
    """Why a membership change was refused. ``may_pass`` means that the cause is transient and a retry may succeed."""

    code: NoChangeCode
    reason: str
    may_pass: bool = False


class NoticeKind(enum.Enum):
    """Events that the core reports to the driver and the event log. Safety does not depend on any of them."""

    BECAME_CANDIDATE = "became_candidate"
    BECAME_LEADER = "became_leader"
    STEPPED_DOWN = "stepped_down"
    LEADER_CHANGED = "leader_changed"
    LEADER_LOST = "leader_lost"
    ELECTION_TIMEOUT_GREW = "election_timeout_grew"
    ELECTION_TIMEOUT_SHRANK = "election_timeout_shrank"
    PRIORITY_TRANSFER = "priority_transfer"
    FLUSH_TRANSFER = "flush_transfer"
    REACH_TRANSFER = "reach_transfer"
    ABSTAINED = "abstained"
    DAMAGE_REPAIRED = "damage_repaired"
    DISK_STALLED = "disk_stalled"
    APPLYING_STALLED = "applying_stalled"
    STATE_TRANSFER_BEGAN = "state_transfer_began"
    STATE_DIVERGED = "state_diverged"
    STATE_CONTRADICTED = "state_contradicted"
    CLOCK_ASTRAY = "clock_astray"
    CLOCK_AGREES = "clock_agrees"
    LOG_TIME_AHEAD = "log_time_ahead"
    MEMBERSHIP_CHANGED = "membership_changed"
    REMOVED = "removed"
    """This node was removed, and the cluster no longer needs it (M7). It may exit."""
    PEER_SILENT = "peer_silent"
    """A peer has sent no heartbeat or reply for ``rounds`` full heartbeat rounds. Repeated after every round."""


class Notice(msgspec.Struct, frozen=True):
    """An event of the core, with its fields for a structured log."""

    kind: NoticeKind
    facts: dict[str, Any]


class ReadReady(msgspec.Struct, frozen=True, gc=False):
    """The reads ``read_ids`` may be answered once the state machine has applied ``slot``."""

    slot: Slot
    read_ids: tuple[int, ...]


class Effects(msgspec.Struct):
    """All work that the driver must do after one event-loop iteration, with these ordering rules:

    - ``send`` may be sent immediately, before or during the write.
    - ``write`` is one transaction with an fsync. Writes are made in order, and several may share a group commit.
    - Only after the write is durable may the driver send ``send_after_write`` and call ``on_written(ticket)``, in
      ticket order.
    - ``release`` holds slots that are chosen and durable here. They may be applied immediately, in order.
    """

    ticket: int
    """The sequence number of ``write``, or 0 if there is no write."""
    send: list[Outbound]
    """Messages that do not depend on the write and may be sent before it."""
    write: LogWrite | None
    """The log write. It must be durable before ``send_after_write`` is sent (P1)."""
    send_after_write: list[Outbound]
    """Messages to send once ``write`` is durable (P1). Empty if ``write`` is None."""
    release: list[AcceptedSlot]
    """Slots to apply, in this order. They are chosen, durable in this node's log, and consecutive (P7)."""
    reads: list[ReadReady]
    """Linearizable reads whose confirmation round has succeeded."""
    reads_refused: list[int]
    """The ids of reads that this node cannot answer because it is no longer the leader."""
    slot_reads: list[ReadSlots]
    """Slots to read from the log for a peer that is behind."""
    chunks_to_send: list[SendChunk]
    """Snapshot chunks to send to peers that need slots which this node has compacted."""
    chunks_received: list[ReceivedChunk]
    """Snapshot chunks to store. This node is fetching a snapshot because no peer's log has the slots it needs."""
    notices: list[Notice]
    """Events for the log and for status reports."""
    deadline_s: float
    """The latest time for the next call of ``tick``, on the same clock as its ``now_s``."""
