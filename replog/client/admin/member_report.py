"""One node of a cluster as it was seen from outside.

Never: judge it.
"""

from __future__ import annotations

from collections.abc import Mapping

import attrs

UNNAMED = "?"
"""An endpoint that did not answer, and that nobody else named."""


@attrs.frozen(kw_only=True)
class MemberReport:
    """One node as it was seen from here.

    Parameters
    ----------
    node: its name, ``n1``; ``?`` if it could not say and nobody else named it.
    address: where it was asked.
    up: whether it answered, and from the directory that the others know: one that was formatted anew is none of its.
    role: ``leader``, ``candidate``, ``follower``, ``learner`` or ``witness``; empty if it is not up.
    ballot: the ballot it follows, as text.
    leader: whom it follows, by name.
    digest: running digest of the state at ``applied_through``, in hex.
    is_quota_full: what has no room is its log, by `[log] bytes_max`, and not its disk.
    is_address_space_full: what has no room is its process, for a larger map of its state, and not its disk.
    is_voting: a voter that keeps silent because it can't trust its disk has False (P9, P10).
    is_doubted: it may have forgotten what others heard from it, and hears nobody until that is settled (P9).
    is_left_behind: it can't vote for anything new until it has caught up.
    is_contradicted: its state differs from other voters', and no majority is known to hold it.
    problem: why it is not fully at work, in a few words; empty if it is.
    cluster_id: in hex.
    links: of each other member why it does not hear that, empty if it does; empty altogether if it did not say.
    is_stuck: it is behind, and has applied nothing between two looks.
    is_clock_right: its clock is near a quorum's.
    clock_offset_ms: how far its clock is ahead of a quorum's.
    log_time_ahead_ms: how far log time is ahead of a quorum's clocks; 0 unless that takes long to pass.
    lacks: limits of its process that are too small.
    belongs: False: it was removed, or was never added; then it counts for nothing.
    state_bytes: what its state takes on its disk.
    is_fetching: it waits for another node's state, or receives it.
    fetched_bytes: how much of that it has.
    admin_address: where its page and its metrics are; empty: nowhere.
    is_refusing: it is not up as far as can be seen: something answers there, and refuses whoever asks from here.
    is_reformatted: it answers from a directory that was formatted anew, so it counts as down.
    awaited_peers: the peers that it must try before it votes, because it started with an empty log.
    is_namesake: it belongs to another cluster with the same name.
    disowned: the nodes that answer with another incarnation than the one it knows them by.
    """

    node: str
    address: str
    up: bool
    role: str = ""
    ballot: str = ""
    leader: str = ""
    chosen_through: int | None = None
    applied_through: int | None = None
    compacted_through: int | None = None
    digest: str = ""
    is_voter: bool = True
    is_voting: bool = True
    is_doubted: bool = False
    is_storage_full: bool = False
    is_quota_full: bool = False
    is_address_space_full: bool = False
    is_disk_stalled: bool = False
    is_left_behind: bool = False
    is_contradicted: bool = False
    problem: str = ""
    cluster_id: str = ""
    disk_bytes: int | None = None
    sync_p99_ms: float | None = None
    version: str = ""
    uptime_s: float | None = None
    commands_applied: int | None = None
    links: Mapping[str, str] = attrs.field(factory=dict)
    is_stuck: bool = False
    is_clock_right: bool = True
    clock_offset_ms: int | None = None
    log_time_ahead_ms: int = 0
    lacks: tuple[str, ...] = ()
    belongs: bool = True
    state_bytes: int = 0
    is_fetching: bool = False
    fetched_bytes: int = 0
    admin_address: str = ""
    is_refusing: bool = False
    is_reformatted: bool = False
    awaited_peers: tuple[str, ...] = ()
    is_namesake: bool = False
    disowned: tuple[str, ...] = ()
