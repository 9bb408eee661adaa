"""The settings and disk faults of one simulated process, as chosen by a seed or by a scenario test."""

import attrs

from replog.apply.deltas.parts import PART_BYTES
from replog.apply.deploys.versions import BASE_CLUSTER_VERSION
from replog.apply.sessions.session_table import SessionOptions
from replog.node.settings import NodeOptions
from replog.paxos.options import PaxosOptions
from replog.storage.state.interface import UNLIMITED_BYTES
from tests.simulator.disk import JOURNAL_BYTES_SMALL

STATE_RESERVE_BYTES = 4096


@attrs.define(kw_only=True)
class DiskFaultParameters:
    """The latency and faults of one node's disks. Each rate is a probability per write or job."""

    write_s: float = 0.0004
    stall_rate: float = 0.0
    stall_s: float = 0.3
    crash_before_rate: float = 0.0
    """The probability of a crash after a write is submitted and before it is durable."""
    crash_after_rate: float = 0.0
    """The probability of a crash after a write is durable and before the driver is notified."""
    job_crash_rate: float = 0.0
    """The probability of a crash just before or just after a state store job."""
    crash_at_job: str = ""
    """A crash point for the next state store job of one type, such as ``before Flush`` or ``after StoreChunk``."""
    unacknowledged_write_rate: float = 0.5
    """The probability that a write in flight during a crash becomes durable anyway."""
    tear_rate: float = 0.5
    """The probability that any other write in flight during a crash is torn: only some sectors or steps persist."""
    is_full: bool = False
    """The log's disk is nearly full, so the node refuses new commands and transfers leadership."""
    has_no_space: bool = False
    """The log's disk is completely full. Only promises fit, and slots for which compaction has freed space."""
    is_state_full: bool = False
    """The state store's disk is full and rejects all writes."""
    state_available_bytes: int = UNLIMITED_BYTES
    """The available space that the state store reports. Below ``STATE_RESERVE_BYTES``, the node counts as full."""
    has_long_reader: bool = False
    """Another process's reader bloats the state file, so the node compacts it."""
    store_chunk_s: float = 0.0
    """The additional time to store one chunk of a snapshot."""
    is_state_hanging: bool = False
    """Flushes of the state store never finish, so the node stops applying commands."""


@attrs.define(kw_only=True)
class HostOptions:
    """The settings and speed of one simulated process. ``paxos`` and ``sessions`` are the same on every member."""

    paxos: PaxosOptions
    sessions: SessionOptions
    node: NodeOptions
    sessions_later: SessionOptions | None = None
    """The session options used after the first restart, to simulate an operator changing the configuration."""
    founding_version: int = BASE_CLUSTER_VERSION
    """The cluster version at which the node founds the cluster."""
    rollback_rate: float = 0.0
    """The probability that a restart uses the oldest code. If it is 0, even the first start uses the newest."""
    awaits_commits: bool = False
    """Whether the node starts like one whose local readers wait for new slots."""
    listens_beyond_loopback: bool = False
    """Whether the node starts like one that other hosts can reach. A new sole founder then waits before it votes."""
    flush_s: float = 0.001
    """The duration of a state store flush."""
    install_s: float = 0.0
    """The time needed to verify a received snapshot before installing it."""
    turn_delay_s: float = 0.0
    """The maximum random scheduling delay before a driver turn."""
    apply_s: float = 0.0
    """The time that applying one slot adds to a driver turn."""
    work_s: float = 0.0
    """The time for which the process pauses whenever it has run a client's commands."""
    slot_s: float = 0.0
    """The least time that applying one slot takes. Unlike ``apply_s``, it is spread over many driver turns."""
    cut_rate: float = 0.0
    """The probability that a deadline check in the middle of a slot reports that the turn's time is used up."""
    batch_cut_rate: float = 0.0
    """The probability that a deadline check cuts the batch that a leader is running (L6)."""
    part_bytes: int = PART_BYTES
    """The most bytes of a delta in one slot."""
    query_cut_rate: float = 0.0
    """The probability that a query finds its time used up at a read, so that it is interrupted or suspended."""
    step_max: int = 1
    """The most commands that the applier runs in one call, between two deadline checks."""
    submit_s: float = 0.0
    """The time that handling one submission adds to a driver turn."""
    hear_s: float = 0.0
    """The time that handling one peer message adds to a driver turn."""
    memory_error_rate: float = 0.0
    """The probability that a command raises ``MemoryError`` the first time a replica applies it."""
    durable_here_rate: float = 0.0
    """The probability that a log write completes synchronously within the turn, if the log writer is idle."""
    slow_reader_s: float = 0.0
    """The time that a client connection needs to drain each frame."""
    client_buffer_bytes_max: int = 2**26
    """The most unsent bytes that the node buffers for a client before closing the connection."""
    client_flip_rate: float = 0.0
    """The probability that a client's frame arrives with a flipped bit."""
    pings_max: int = 0
    """The exclusive upper bound on the number of extra pings appended to each client frame."""
    clock_rate: float = 1.0
    """The speed of the process's monotonic clock relative to true time."""
    install_crash_rate: float = 0.0
    """The probability of a crash between installing a snapshot and compacting the log up to it."""
    journal_rate: float = 0.0
    """The probability, at each start, that the process uses a write-ahead journal."""
    checkpoint_age_s: float = 0.05
    """The delay before a checkpoint of the journal. The default is short, so that more faults hit one."""
    journal_bytes: int = JOURNAL_BYTES_SMALL
    """The size of the write-ahead journal."""
    start_cut_rate: float = 0.0
    """The probability of a power loss during startup recovery."""
