"""What a node says of itself when it is asked, and its form on the wire.

The report is JSON, not the codec's arrays: a command of one release asks nodes of another, so keys that a reader does
not know are ignored and keys that a node does not send take their defaults.

Never: be needed by anything but people.
"""

from __future__ import annotations

import functools
import json
from datetime import UTC, datetime
from typing import Any

import attrs
import cattrs

from .codec import FrameError


@attrs.frozen(kw_only=True)
class RestoredFrom:
    """The cluster from whose backup this one was made.

    Parameters
    ----------
    cluster_id: in hex.
    slot: its last one that is here.
    log_time_ms: its log time there, in milliseconds since 1970.
    """

    cluster_id: str
    slot: int
    log_time_ms: int


@attrs.frozen(kw_only=True)
class Activity:
    """What a node has done for some seconds.

    Parameters
    ----------
    at_ms: when they ended, by its wall clock.
    seconds: how many they were.
    commands: applied in them.
    reads: answered or asked for, linearizable and stale ones.
    slots: proposed here and applied; what follows is about them, and 0 where there were none.
    p50_ms, p99_ms: from a command's arrival here until it was applied.
    queue_ms, log_write_ms, quorum_ms, apply_ms: the parts of that, on average.
    commits: groups of writes that became durable in the log.
    sync_p99_ms: how long one took.
    busy: the share of the time in which the node's event loop worked on turns.
    late_ms: how late the event loop was at worst.
    lag_slots: slots known chosen and not applied here, at the end.
    """

    at_ms: int = 0
    seconds: float = 0.0
    commands: int = 0
    reads: int = 0
    slots: int = 0
    p50_ms: float = 0.0
    p99_ms: float = 0.0
    queue_ms: float = 0.0
    log_write_ms: float = 0.0
    quorum_ms: float = 0.0
    apply_ms: float = 0.0
    commits: int = 0
    sync_p99_ms: float = 0.0
    busy: float = 0.0
    late_ms: float = 0.0
    lag_slots: int = 0


@attrs.frozen(kw_only=True)
class SlowSlot:
    """One of the slowest slots lately: how much was in it, and where its time went; see ``client_messages.SlotTiming``.

    Parameters
    ----------
    at_ms: when it was applied.
    commands, bytes: in it.
    trace: the id of an OpenTelemetry trace that one of them is part of; empty: none that is known.
    """

    at_ms: int = 0
    slot: int = 0
    commands: int = 0
    bytes: int = 0
    total_ms: float = 0.0
    queue_ms: float = 0.0
    log_write_ms: float = 0.0
    quorum_ms: float = 0.0
    apply_ms: float = 0.0
    decisive: str = ""
    trace: str = ""


@attrs.frozen(kw_only=True)
class ToldEvent:
    """A line of a node's log: what happened, and when by its wall clock."""

    at_ms: int = 0
    level: str = ""
    event: str = ""
    facts: dict[str, Any] = attrs.field(factory=dict)


@attrs.frozen(kw_only=True)
class NodeStatus:
    """One node at one moment.

    Parameters
    ----------
    node: its name, ``n1``.
    cluster_id, incarnation: in hex.
    genesis: with which command its cluster began, as a digest in hex; empty: none was run, or it does not know.
    role: ``leader``, ``candidate``, ``follower``, ``learner`` or ``witness``.
    ballot: the ballot it follows, as text, ``17.n1``.
    leader, leader_address: whom it follows and where clients reach that node; empty if it does not know.
    chosen_through: the last slot it knows chosen, with all before it.
    applied_through: the last slot its state machine has run.
    compacted_through: slots up to this one are no longer in its log.
    durable_through: the state on its disk is at least this new.
    digest: running digest of its state at ``applied_through``, in hex.
    checkpoint_slot, checkpoint_digest: the newest slot at which replicas compare digests, and the digest there.
    is_voter: whether the membership gives it a vote.
    is_voting: whether it uses that vote; one that can't trust its disk keeps silent (P9, P10).
    is_doubted: somebody says that it once had more; until that is settled it does not vote, and hears nobody (P9).
    is_reformatted: it abstains because a peer knows it by another incarnation (P9).
    awaited_peers: the peers that it must try before it votes, because it started with an empty log (P9).
    is_storage_full: it refuses new commands until there is room.
    is_quota_full: what has no room is its log, by `[log] bytes_max`, and not its disk.
    is_address_space_full: what has no room is its process, for a larger map of its state, and not its disk.
    is_disk_stalled: a write of its log hangs, so that it can't vote for anything new.
    is_left_behind: it is so far behind the log that it can't vote for anything new until it has caught up.
    is_contradicted: its state differs from other voters', and no majority is known to hold it.
    is_clock_right: its clock is near a quorum's.
    problem: why it is not fully at work, in a few words; empty if it is.
    clock_offset_ms: how far its wall clock is ahead of a quorum's (negative: behind); None while it can't know.
    log_time_ms: the log time its state has come to.
    log_time_ahead_ms: how far log time is ahead of a quorum's clocks; 0 unless that takes long to pass.
    log_bytes, state_bytes: what its two stores take on its disk.
    disk_free_bytes, disk_size_bytes: of the disk under its log or its state, whichever has less left.
    sync_p50_ms, sync_p99_ms: how long its disk takes to make a write durable, at worst in its last minute of work; None
        in the first seconds.
    version: of the program.
    uptime_s: since it started, in seconds.
    membership_version, voters, learners: the membership it follows, nodes by name.
    witnesses: of both, those that keep the log and no state.
    next_node: the lowest name that no member ever had.
    incarnations: which directory of a member counts, as the log says it, in hex.
    met: the same as this node has it of the others: it lets no other directory of theirs in.
    addressed: members whose address the log says; of the others each node knows it from its own configuration.
    removed: names that are used up and no member's, the newest ones.
    may_wipe_removed: it leads, and a quorum of the voters follows the newest change: whoever was removed may be stopped
        and wiped (M9).
    heard, heard_before: of each other member up to which slot it has the log, by its own words, and when the newest
        link to it began.
    promised: which ballot each has promised, as text.
    learners_behind: by how many slots the state of each learner that answers is behind this node's log.
    is_fetching: it waits for another node's state, or receives it.
    fetched_bytes: how much of that it has; ``state_bytes`` of the others says about how much there is.
    abstaining: other members that say that they don't trust their memory.
    links: of each other member why this node does not hear it, in a few words; empty if that asks or answers it.
    members: where each node is reached, ``{"n1": "host:port"}``.
    agreed_through: the last slot after which a quorum is known to hold the same state as this node.
    restored_from: None in a cluster that began empty.
    backup_time_ms: when the last good backup was done, in milliseconds since 1970; 0: this node knows of none.
    archived_through: the last slot that is in an archive; 0: this node knows of none.
    sessions_open: sessions in its table.
    lacks: limits of its process that are too small, in words.
    counters: whatever it counts, by name, since it started.
    leader_since_ms: when it began to follow ``leader``, by its wall clock; 0: not since it started.
    admin_address: where its page and its metrics are; empty: nowhere.
    activity: its last whole seconds.
    answers_ms: how long each peer takes to answer a heartbeat, lately.
    slow: the slowest slots that it has proposed in the last minutes, the slowest first.
    events: the newest lines of its log, the newest last.
    """

    node: str
    cluster_id: str
    incarnation: str = ""
    genesis: str = ""
    role: str = "follower"
    ballot: str = ""
    leader: str = ""
    leader_address: str = ""
    chosen_through: int = 0
    applied_through: int = 0
    compacted_through: int = 0
    durable_through: int = 0
    digest: str = ""
    checkpoint_slot: int = 0
    checkpoint_digest: str = ""
    is_voter: bool = True
    is_voting: bool = True
    is_doubted: bool = False
    is_storage_full: bool = False
    is_quota_full: bool = False
    is_address_space_full: bool = False
    is_disk_stalled: bool = False
    is_left_behind: bool = False
    is_contradicted: bool = False
    is_clock_right: bool = True
    problem: str = ""
    clock_offset_ms: int | None = None
    log_time_ms: int = 0
    log_time_ahead_ms: int = 0
    log_bytes: int = 0
    state_bytes: int = 0
    disk_free_bytes: int = 0
    disk_size_bytes: int = 0
    sync_p50_ms: float | None = None
    sync_p99_ms: float | None = None
    version: str = ""
    uptime_s: float = 0.0
    membership_version: int = 0
    members: dict[str, str] = attrs.field(factory=dict)
    voters: list[str] = attrs.field(factory=list)
    learners: list[str] = attrs.field(factory=list)
    witnesses: list[str] = attrs.field(factory=list)
    next_node: str = ""
    incarnations: dict[str, str] = attrs.field(factory=dict)
    met: dict[str, str] = attrs.field(factory=dict)
    addressed: list[str] = attrs.field(factory=list)
    removed: list[str] = attrs.field(factory=list)
    may_wipe_removed: bool = False
    heard: dict[str, int] = attrs.field(factory=dict)
    heard_before: dict[str, int] = attrs.field(factory=dict)
    promised: dict[str, str] = attrs.field(factory=dict)
    learners_behind: dict[str, int] = attrs.field(factory=dict)
    is_fetching: bool = False
    fetched_bytes: int = 0
    abstaining: list[str] = attrs.field(factory=list)
    links: dict[str, str] = attrs.field(factory=dict)
    agreed_through: int = 0
    restored_from: RestoredFrom | None = None
    backup_time_ms: int = 0
    archived_through: int = 0
    sessions_open: int = 0
    lacks: list[str] = attrs.field(factory=list)
    counters: dict[str, int] = attrs.field(factory=dict)
    leader_since_ms: int = 0
    admin_address: str = ""
    activity: Activity = Activity()
    answers_ms: dict[str, float] = attrs.field(factory=dict)
    slow: list[SlowSlot] = attrs.field(factory=list)
    events: list[ToldEvent] = attrs.field(factory=list)
    is_reformatted: bool = False
    awaited_peers: list[str] = attrs.field(factory=list)


def format_span(span_ms: float) -> str:
    """``3.2 h``: a span of time without its sign, in the largest unit it has two of."""
    size, unit = abs(span_ms), "ms"
    for count, larger in ((1000, "s"), (60, "min"), (60, "h"), (24, "d"), (365, "y")):
        if size < 2 * count:
            break
        size, unit = size / count, larger
    return f"{size:.0f} {unit}" if unit == "ms" else f"{size:.1f} {unit}"


def format_moment(time_ms: int) -> str:
    """``2026-12-18 18:05:00 UTC``, from milliseconds since 1970; what no calendar has stays a number.

    0 is the log's time before the first command.
    """
    if not time_ms:
        return "before any command"
    try:
        return f"{datetime.fromtimestamp(time_ms / 1000, UTC):%Y-%m-%d %H:%M:%S} UTC"
    except (ValueError, OverflowError, OSError):
        return f"{time_ms:,} ms after 1970"


def encode_status(status: NodeStatus) -> bytes:
    """The report as it goes into ``client_messages.Status``."""
    return json.dumps(_converter().unstructure(status), separators=(",", ":")).encode()


def decode_status(report: bytes) -> NodeStatus:
    """Read a report; keys this release does not know are ignored.

    Raises ``FrameError`` if it is none.
    """
    try:
        return _converter().structure(json.loads(report), NodeStatus)
    except (ValueError, TypeError, RecursionError, cattrs.BaseValidationError) as error:
        raise FrameError(f"a node's report about itself can't be read: {error}") from error


@functools.cache
def _converter() -> cattrs.Converter:
    return cattrs.Converter()
