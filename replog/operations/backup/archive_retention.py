"""Decides which segments of an archive have expired, given the backups that stay.

A *holder* is a backup that keeps the segments after it. A segment records its cluster id but not its log, and a
recreated or rolled-back cluster repeats slots. So a segment expires only if it ends before every holder of its cluster
id, in both slot and log time.

For ``--archive-days``, a backup must be old enough by two clocks: the host's, and the log time of the newest backup. So
neither a wrong host clock nor a stopped backup job shortens the window.
"""

import time
from collections.abc import Collection, Iterable, Sequence
from pathlib import Path
from typing import Final

import attrs

from replog.support.file_status import exists

from .archive_listing import ArchiveListing, list_oldest, may_precede
from .retention import StoredBackup, Verifier, by_log, forked_in_any_log
from .segment_file import Segment, SegmentFacts

UPLOAD_MARK: Final = "awaiting-upload"
"""The file by which an archiver with a shipping command marks its directory."""
_DAY_MS: Final = 86_400_000


@attrs.frozen
class Expiry:
    """The expired segments, and the warnings about others. Deleting them in this order never leaves a hole."""

    segments: Sequence[Segment] = ()
    warnings: Sequence[str] = ()


def needed_for_window(
    backups: Sequence[StoredBackup], gone: Collection[StoredBackup], days: int, is_intact: Verifier
) -> list[StoredBackup]:
    """Return those of ``gone`` that must stay for a restore to any time in the last ``days``. Raises ``OSError``.

    For example, take a window of 21 days, and a policy that keeps only today's backup. It drops those that are 5, 15,
    22 and 28 days old. The 22-day-old one must stay, because a restore to 21 days ago starts from it. The 15-day-old
    one stays to replace it in six days. Otherwise no later backup would get old enough, and no segment would expire.

    A corrupt backup inside the window stays too, so that the operator learns of it.

    Args:
        backups: All backups, newest first.
        gone: The backups that the retention policy drops.
    """
    needed = []
    for own in by_log(backups).values():
        holders = [one for one in _holders(own, days, is_intact) if not one.is_renamed]
        damaged = [one for one in holders if is_intact.has_failed(one)]
        others = [one for one in holders if one not in damaged]
        needed += [*damaged, *others[-2:]]
    return [backup for backup in needed if backup in gone]


def plan_expiry(
    folder: Path,
    backups: Sequence[StoredBackup],
    days: int | None,
    is_intact: Verifier,
) -> Expiry:
    """Return what may be deleted from the archive ``folder``. Raises ``OSError``.

    Args:
        backups: The backups that stay, newest first.
        days: A backup gives up its segments once a newer one is this old. If None, it never does.
        is_intact: Verifies the backups on which the result relies.
    """
    if exists(folder / UPLOAD_MARK):
        warning = (
            f"no segment was deleted: those in {folder} wait for the archiver's --command to upload them. Prune the "
            f"store that it uploads to. If no such archiver uses this directory, delete its file {UPLOAD_MARK}."
        )
        return Expiry((), [warning])
    if unreadable := [backup for backup in backups if backup.read_error]:
        renamed = [f"{one.path} is unreadable ({one.read_error})." for one in unreadable if one.is_renamed]
        warning = "no segment was deleted, because a backup that cannot be opened may need any of them."
        return Expiry((), [*renamed, warning])
    holders = [*_holders(own, days, is_intact) for own in by_log(backups).values()]
    limits = _limits(holders, is_intact)
    holders = [one for one in holders if not is_intact.has_failed(one)]
    through = max((slot for slot, _ in limits.values()), default=0)
    listing = list_oldest(folder, through)
    gone = _expired(listing, limits)
    clusters = {segment.facts.cluster_id for segment in listing.segments}
    damaged = [one for one in backups if not one.cluster_id or (one.is_named and is_intact.has_failed(one))]
    archived_holders = [one for one in holders if one.cluster_id in clusters]
    warnings = [
        *_describe_lasting(archived_holders, backups, has_window=days is not None),
        *_describe_unclaimed(set(listing.segments) - set(gone), holders),
        *_describe_unread(listing, through),
        *listing.misnamed,
        *(f"{one.path} keeps no segments: it is damaged, or is not a backup." for one in damaged),
    ]
    return Expiry(gone, warnings)


def _holders(own: list[StoredBackup], days: int | None, is_intact: Verifier) -> list[StoredBackup]:
    """Return one log's backups, newest first, up to the first intact one that is ``days`` old by both clocks.

    A renamed backup never ends the list, because it may be a temporary copy.
    """
    newest = next((backup for backup in own if not backup.is_renamed), own[0])
    for place, backup in enumerate(own):
        wall_age_ms = (time.time() - backup.made.timestamp()) * 1000
        log_age_ms = newest.log_time_ms - backup.log_time_ms
        age_ms = min(wall_age_ms, log_age_ms)
        if days is not None and age_ms >= days * _DAY_MS and not backup.is_renamed and is_intact(backup):
            return own[: place + 1]
    return own


def _limits(holders: list[StoredBackup], is_intact: Verifier) -> dict[str, tuple[int, int]]:
    """Return the lowest slot and the earliest log time of the intact holders, by cluster id."""
    limits: dict[str, tuple[int, int]] = {}
    for cluster_id in {one.cluster_id for one in holders}:
        own = sorted(one for one in holders if one.cluster_id == cluster_id)
        if earliest := next(filter(is_intact, own), None):
            lowest = next(filter(is_intact, sorted(own, key=lambda one: one.slot)))
            limits[cluster_id] = lowest.slot, earliest.log_time_ms
    return limits


def _expired(listing: ArchiveListing, limits: dict[str, tuple[int, int]]) -> list[Segment]:
    """Return the oldest segments of each chain that end before their cluster's slot and log time in ``limits``.

    The limits come from the *holders*, the backups that keep the segments after them. For example, take one holder of
    slot 25 and 02:30, and a chain with these segments:

        slots     1-10    11-20   21-30   31-40
        ends at   01:00   02:00   03:00   04:00

    The first two expire. The third stays, because a restore of the holder starts in it.

    With a holder of slot 25 and 01:30, the second stays too. Log time never decreases, so one log cannot have slot 20
    at 02:00 and slot 25 at 01:30. The segment and the holder are of different logs, as after a cluster was recreated.

    With a holder of slot 50 and 05:00, only the fourth stays, because the archiver continues it.
    """
    chains = _Chains(listing)
    continued = _continued_by_archiver(chains.ordered)
    expired: set[str] = set()
    staying_ends: list[SegmentFacts] = []  # the last segments of the chains that stay
    for segment in chains.ordered:
        facts = segment.facts
        successor = chains.successor(segment)
        limit_slot, limit_ms = limits.get(facts.cluster_id, (0, 0))
        is_oldest_left = facts.previous in expired or chains.is_start(segment)
        is_unneeded = facts.last_slot < limit_slot and chains.end_ms(segment) < limit_ms
        # Readers would see a hole from the end of a chain that stays to the rest of this one.
        makes_hole = successor is not None and any(may_precede(end, successor.facts) for end in staying_ends)
        if is_oldest_left and is_unneeded and not makes_hole and segment.link not in continued:
            expired.add(segment.link)
        elif successor is None:
            staying_ends.append(facts)

    # An unreadable file must not come to look like the missing part of a chain. Suppose that 21-30 stays, and that an
    # unreadable file is named 15-20. Without 11-20, readers would take that file for the predecessor of 21-30.
    for segment in reversed(chains.ordered):
        successor = chains.successor(segment)
        if successor is not None and successor.link not in expired and chains.ends_like_unreadable(segment):
            expired.discard(segment.link)
    return [segment for segment in chains.ordered if segment.link in expired]


class _Chains:
    """Tells where each readable segment of an archive stands in its chain."""

    def __init__(self, listing: ArchiveListing) -> None:
        self._successors = {segment.facts.previous: segment for segment in listing.segments}
        self._links = {segment.link for segment in listing.segments}
        self._unreadable_ends = {flaw.last_slot for flaw in listing.unreadable}
        self.ordered = sorted(listing.segments, key=self._deletion_order)
        """By last slot. A chain that ends goes before one that continues from the same slot."""
        self._next_stamp_ms: dict[str, int] = {}
        """For each segment's link, the first timestamp that follows it in its chain."""
        for segment in reversed(self.ordered):
            stamp_ms = segment.facts.time_ms or self._next_stamp_ms.get(segment.link, 0)
            self._next_stamp_ms[segment.facts.previous] = stamp_ms

    def _deletion_order(self, segment: Segment) -> tuple[int, bool, int]:
        """Order segments by last slot. In a tie, one without a successor comes first, and then the shorter one."""
        return segment.facts.last_slot, segment.link in self._successors, -segment.facts.first_slot

    def successor(self, segment: Segment) -> Segment | None:
        """Return the next segment of the chain, or None at its end."""
        return self._successors.get(segment.link)

    def is_start(self, segment: Segment) -> bool:
        """Return whether no file precedes the segment in its chain, not even an unreadable one."""
        facts = segment.facts
        if not facts.previous:
            return True
        return facts.previous not in self._links and facts.first_slot - 1 not in self._unreadable_ends

    def end_ms(self, segment: Segment) -> int:
        """Return the segment's newest timestamp. If a chain's first segment has none, return the next one."""
        if segment.facts.time_ms or segment.facts.previous in self._links:
            return segment.facts.time_ms
        return self._next_stamp_ms.get(segment.link, 0)

    def ends_like_unreadable(self, segment: Segment) -> bool:
        """Return whether an unreadable file has the same last slot as the segment."""
        return segment.facts.last_slot in self._unreadable_ends


def _continued_by_archiver(segments: Sequence[Segment]) -> set[str]:
    """Return the links of each cluster's last segment by slot, and of its last by log time.

    The archiver continues the former, after it has compared the latter's timestamp with the cluster's log.
    """
    by_slot = sorted(segments, key=lambda segment: (segment.facts.last_slot, -segment.facts.first_slot))
    by_time = sorted(by_slot, key=lambda segment: segment.facts.time_ms)
    last_by_slot = {segment.facts.cluster_id: segment.link for segment in by_slot}
    last_by_time = {segment.facts.cluster_id: segment.link for segment in by_time}
    return {*last_by_slot.values(), *last_by_time.values()}


def _describe_unread(listing: ArchiveListing, through: int) -> list[str]:
    """Return the warnings for an empty archive, and for unreadable segments that end before slot ``through``."""
    if not (listing.segments or listing.unreadable):
        return [f"{listing.folder} has no segments; is it the directory that `replog archive` writes to?"]
    warnings = []
    denied_paths = []
    for flaw in listing.unreadable:
        if flaw.last_slot >= through:
            continue
        if isinstance(flaw.error, PermissionError):
            denied_paths.append(flaw.error.filename)
        else:
            problem = str(flaw.error).removesuffix(".")
            warnings.append(f"{problem}. It and the rest of its chain never expire; repair or delete it.")
    if denied_paths:
        warnings.insert(
            0,
            f"permission denied for {len(denied_paths):,} of the segments, such as {denied_paths[0]}. They and the "
            "rest of their chains do not expire. Run prune as the archiver's user.",
        )
    return warnings


def _describe_lasting(holders: list[StoredBackup], backups: Sequence[StoredBackup], *, has_window: bool) -> list[str]:
    """Return a warning for each holder that will never expire or give up its segments."""
    latest = max(backups, key=lambda one: (bool(one.cluster_id), one.made, one))
    forks = forked_in_any_log(backups)
    return [
        f"{own[-1].path.name} holds the segments after it, and may be from another log than the latest backup. If that "
        "cluster is gone, they never expire. Delete its backups when you no longer need its data."
        for log, own in by_log(holders).items()
        if log != (latest.cluster_id, latest.genesis)
    ] + [
        f"{one.path.name} holds the segments after it, so they never expire. Move that backup away, or give "
        "--archive-days."
        for one in holders
        if not has_window and (one.is_named or one in forks)
    ]


def _describe_unclaimed(segments: Iterable[Segment], holders: list[StoredBackup]) -> list[str]:
    """Return a warning for each cluster with segments that cannot be of the same log as any holder."""

    def fits(facts: SegmentFacts, backup: StoredBackup) -> bool:
        is_crossed = facts.time_ms > backup.log_time_ms
        if facts.last_slot >= backup.slot:
            is_crossed = 0 < facts.time_ms < backup.log_time_ms
        return facts.cluster_id == backup.cluster_id and not is_crossed

    unclaimed = {
        segment.facts.cluster_id: segment
        for segment in sorted(segments, key=lambda one: one.path)
        if not any(fits(segment.facts, backup) for backup in holders)
    }
    held_clusters = {backup.cluster_id for backup in holders}
    warnings = []
    for cluster_id, segment in unclaimed.items():
        if cluster_id in held_clusters:
            warnings.append(
                f"{segment.path} and its chain expire by the backups of another log with the same cluster id, because "
                f"no intact backup is of their log (cluster {cluster_id}). Take a backup if that cluster runs. "
                "Otherwise move the chain out of this directory if you still need it."
            )
        else:
            warnings.append(
                f"{segment.path} and its chain do not expire, because no intact backup is of their log (cluster "
                f"{cluster_id}). Take a backup if that cluster runs. Otherwise delete them when you no longer need "
                "them."
            )
    return warnings
