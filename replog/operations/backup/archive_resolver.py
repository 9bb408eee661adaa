"""Finds the route through an archive that continues a state. Every command that replays or checks an archive uses it.

Real archives are untidy. A replaced archiver repeats slots, ``--begin-anew`` starts a chain, and uploads are cut off. A
cluster that was recreated under its name writes another log with the same cluster id.

The resolver sweeps over the slots once. At each step it takes an intact segment that has the next slot, and compares
the other segments that have the same slots with it. A segment inherits the verdict of its predecessor in its chain:

| Evidence | Verdict |
|---|---|
| The same timestamped value, or the same log time at a slot (P11) | The same log |
| Another value or log time, before any agreement | Another log, which is ignored |
| Later slots with an earlier log time | Another log |
| Another value after an agreement | A fork, at which the route ends |
| None: the chain merely starts at the next slot | A join, which only a later digest can confirm |
"""

import math
from collections.abc import Iterable, Mapping

import attrs

from replog.errors import Damaged, Refused
from replog.paxos.ballot import Slot
from replog.paxos.values import stamp_of
from replog.support.file_status import exists

from .archive_listing import ArchiveListing, Flaw
from .segment_file import Segment, check_segment, damage_of, read_segment


@attrs.define(kw_only=True)
class Route:
    """The intact segments that continue a state. They may overlap, so read them with ``slots_after``.

    Attributes:
        last_slot, time_ms: The slot and the log time at which the route ends.
        latest_ms: The log time at the end of the whole chain, if the route ends at its target; otherwise 0.
        digests: The replicas' state digests on the route, in hex.
        joins: The segments at which the route takes a chain that may be of another log, by the slot before.
        is_anchored: Whether a chain is known to have the state's own slot.
        gap: Which slots are missing before a later chain from ``--begin-anew``, or empty.
        obstacle: The error for a reader that needs the slot after ``last_slot``.
        warnings: What else is wrong with the archive.
    """

    last_slot: Slot
    time_ms: int
    latest_ms: int = 0
    segments: list[Segment] = attrs.field(factory=list)
    digests: dict[Slot, str] = attrs.field(factory=dict)
    joins: dict[Slot, Segment] = attrs.field(factory=dict)
    is_anchored: bool = False
    gap: str = ""
    obstacle: Exception | None = None
    warnings: list[str] = attrs.field(factory=list)


class ArchiveResolver:
    """One sweep over the segments of a cluster, from its state at ``slot`` and the log time ``time_ms``."""

    def __init__(self, listing: ArchiveListing, cluster_id: str, slot: Slot, time_ms: int) -> None:
        self._listing = listing
        self._cluster_id = cluster_id
        self._start = slot
        self._route = Route(last_slot=slot, time_ms=time_ms)
        self._through = self._until_ms = math.inf
        self._segments = [segment for segment in listing.segments if segment.facts.cluster_id == cluster_id]
        self._waiting = [segment for segment in reversed(self._segments) if segment.facts.last_slot >= slot]
        self._current: list[Segment] = []
        """The segments that have the next slot."""
        self._values: dict[Segment, dict[Slot, bytes]] = {}
        """The slots and values of the current segments, once they have been read."""
        self._damaged: dict[Segment, Flaw] = {}
        self._is_same_log: dict[str, bool] = {}
        """The verdicts, by the segments' links."""
        self._end_ms: dict[str, int] = {}
        """The log time at the end of each segment according to its chain, by link."""
        for segment in self._segments:
            self._end_ms[segment.link] = max(segment.facts.time_ms, self._end_ms.get(segment.facts.previous, 0))
        self._latest_ms = dict(self._end_ms)
        """The log time at the end of each segment's whole chain, by link."""
        for segment in reversed(self._segments):
            previous = segment.facts.previous
            self._latest_ms[previous] = max(self._latest_ms[segment.link], self._latest_ms.get(previous, 0))

    def resolve(self, through: Slot | None = None, until_ms: int | None = None) -> Route:
        """Return the route up to either limit, or as far as it leads."""
        self._through = math.inf if through is None else through
        self._until_ms = math.inf if until_ms is None else until_ms
        route = self._route
        self._compare_with(None)
        route.is_anchored = any(self._is_same_log.values())
        self._walk()
        if self._is_done:
            ends = route.segments[-1:] or self._current  # a route to the state's own slot takes no segment
            route.latest_ms = max((self._latest_ms[segment.link] for segment in ends), default=0)
        elif not route.obstacle:
            route.obstacle = self._explain_end(self._judge_rest())
        self._inherit(*self._segments)
        for flaw in (*self._listing.flaws, *self._damaged.values()):
            if str(flaw.error) != str(route.obstacle):
                route.warnings.append(str(flaw.error))
        route.warnings += self._listing.misnamed
        for other in sorted({segment.facts.cluster_id for segment in self._listing.segments} - {self._cluster_id}):
            route.warnings.append(f"the segments of cluster {other} are ignored; they need a backup of that cluster.")
        return route

    def sweep(self) -> Route:
        """Compare all overlapping segments, and warn of each gap. The obstacle of the result is a fork."""
        route = self._route
        while self._waiting and not route.obstacle:
            following = self._waiting[-1]
            self._inherit(following)
            if self._verdict(following) is False:
                self._waiting.pop()
                continue
            if following.facts.first_slot > route.last_slot + 1 and not following.facts.previous:
                route.warnings.append(f"{self._describe_gap(following)}.")
            route.last_slot = Slot(following.facts.first_slot - 1)
            route.time_ms = 0
            self._compare_with(None)
            self._walk()
        return route

    def usable_segments(self) -> list[Segment]:
        """Return the cluster's segments, without those that ``resolve`` has found to be of another log."""
        return [segment for segment in self._segments if self._verdict(segment) is not False]

    @property
    def _is_done(self) -> bool:
        return self._route.last_slot >= self._through or self._route.time_ms > self._until_ms

    def _walk(self) -> None:
        route = self._route
        while not (self._is_done or route.obstacle):
            best = next(filter(self._is_intact, sorted(self._current, key=self._rank)), None)
            if best is None:
                return
            assert best.facts.first_slot <= route.last_slot + 1 <= best.facts.last_slot, "a route has no hole"
            assert self._verdict(best) is not False, "a route takes no segment of another log"
            if self._is_join(best):
                route.joins[route.last_slot] = best
            self._is_same_log[best.link] = True
            route.segments.append(best)
            self._compare_with(best)
            assert route.obstacle or route.last_slot == best.facts.last_slot, "only a fork ends inside a segment"

    def _is_join(self, segment: Segment) -> bool:
        """Return whether the route relies on ``segment``, which has its next slot, without evidence for its log.

        Say that the target is 10:00, and a new chain has slot 15 at 11:00. If slot 14 has 9:00, only that chain shows
        that no command is missing, so the route relies on it. If slot 14 has exactly 10:00, the route does not.
        """
        route = self._route
        if self._verdict(segment) or not route.last_slot:
            return False
        if route.time_ms < self._until_ms:
            return True
        next_value = self._read(segment)[Slot(route.last_slot + 1)]
        return stamp_of(next_value) <= self._until_ms

    def _rank(self, segment: Segment) -> tuple[bool, bool, float]:
        """Rank a segment that has the next slot; lower is better. Without evidence, the next in time comes first."""
        route = self._route
        is_linked = bool(route.segments) and segment.facts.previous == route.segments[-1].link
        return not is_linked, not self._verdict(segment), self._latest_ms[segment.link] or math.inf

    def _compare_with(self, taken: Segment | None) -> None:
        """Extend the route by ``taken``, and judge the other segments that have its slots or the next one."""
        route = self._route
        after = route.last_slot
        before_ms = route.time_ms
        if taken is not None:
            route.last_slot = taken.facts.last_slot
            route.time_ms = max(before_ms, taken.facts.time_ms)
        while self._waiting and self._waiting[-1].facts.first_slot <= route.last_slot + 1:
            self._current.append(self._waiting.pop())
        forks = self._judge_current(taken, after)
        if taken is not None and forks:
            first_fork = min(forks)
            self._end_at_fork(first_fork, taken, forks[first_fork], before_ms)
        self._keep_continuing_segments()
        assert route.last_slot >= after, "a route never gives up a slot that it has passed"

    def _judge_current(self, taken: Segment | None, after: Slot) -> dict[Slot, Segment]:
        """Decide which current segments are of the route's log, and add their digests to the route.

        The route has just grown by ``taken``, and ended at the slot ``after`` before that.

        Returns:
            The segments that continue the same log differently from ``taken``, by the first slot that differs.
        """
        route = self._route
        forks: dict[Slot, Segment] = {}
        for segment in self._current:
            facts = segment.facts
            self._inherit(segment)
            if self._verdict(segment) is False or facts.first_slot > route.last_slot:
                continue
            if taken is None or not self._is_intact(segment):
                self._compare_log_time(segment)
            elif segment is not taken and (slot := self._compare_values(segment, taken, after)):
                forks[slot] = segment
            if facts.digest and after < facts.digest_slot <= route.last_slot and self._verdict(segment):
                route.digests[facts.digest_slot] = facts.digest
        return forks

    def _keep_continuing_segments(self) -> None:
        """Forget the current segments that end with the route or are of another log, and their cached values."""
        route = self._route
        continuing = [one for one in self._current if one.facts.last_slot > route.last_slot]
        self._ignore_earlier(continuing)
        self._current = [one for one in continuing if self._verdict(one) is not False]
        self._values = {one: self._values[one] for one in self._current if one in self._values}

    def _compare_log_time(self, segment: Segment) -> None:
        """Judge a segment by the log time at the route's end, if the segment shows it."""
        route = self._route
        time_ms = 0
        if segment.facts.last_slot == route.last_slot:
            time_ms = self._end_ms[segment.link]
        elif segment.facts.last_slot > route.last_slot and self._is_intact(segment):
            time_ms = _log_time(self._read(segment), route.last_slot, self._end_ms.get(segment.facts.previous, 0))
        if not (time_ms and route.time_ms):  # no evidence
            return
        if time_ms == route.time_ms:
            self._is_same_log[segment.link] = True
        else:
            self._ignore(segment)

    def _compare_values(self, segment: Segment, taken: Segment, after: Slot) -> Slot | None:
        """Judge a segment by the slots above ``after`` that it shares with ``taken``. Return the slot of a fork."""
        ours = self._read(taken)
        theirs = self._read(segment)
        last = min(segment.facts.last_slot, taken.facts.last_slot)
        for slot in map(Slot, range(max(after + 1, segment.facts.first_slot), last + 1)):
            if ours[slot] != theirs[slot]:
                if self._verdict(segment):
                    self._is_same_log[segment.link] = False
                    return slot
                self._ignore(segment)
                break
            if stamp_of(ours[slot]):  # other slots, such as a new leader's first, can be equal in two logs
                self._is_same_log[segment.link] = True
        return None

    def _end_at_fork(self, slot: Slot, taken: Segment, other: Segment, before_ms: int) -> None:
        route = self._route
        fork = f"{taken.path} and {other.path} continue one log in two ways from slot {slot:,} on"
        time_ms = min(_log_time(self._read(one), slot, before_ms) for one in (taken, other))
        if slot > self._through or time_ms > self._until_ms:
            route.warnings.append(f"{fork}, which is after the target.")
            return
        route.time_ms = _log_time(self._read(taken), slot - 1, before_ms)
        route.last_slot = Slot(slot - 1)
        route.obstacle = Refused(
            f"{fork}, as after a disk was rolled back. Move one of them and the later segments of its chain away."
        )

    def _explain_end(self, unreadable: list[Flaw]) -> Exception | None:
        """Return the error for a route that ends before its target, or None if no file is damaged or lost."""
        route = self._route
        listing = self._listing
        end = self._route.last_slot
        usable = self.usable_segments()
        later = [segment for segment in usable if segment.facts.first_slot > end + 1]
        flaws = unreadable + [flaw for one, flaw in self._damaged.items() if self._verdict(one) is not False]
        following_slot = later[0].facts.first_slot if later else math.inf
        flaws = [flaw for flaw in flaws if flaw.last_slot > end and flaw.first_slot < following_slot]
        if flaws:
            return min(flaws, key=lambda flaw: flaw.first_slot).error
        if not (route.segments or any(segment.facts.last_slot == end for segment in usable)):
            return self._explain_start(later)
        if later:
            if later[0].facts.previous:
                return listing.hole(end, later[0].facts.first_slot).error
            route.gap = self._describe_gap(later[0])
            if self._until_ms < math.inf and self._begins_by(later, self._until_ms):
                return Refused(f"cannot restore to the requested time: {route.gap}.")
        if self._through < math.inf:
            why = route.gap or f"the archive {listing.folder} ends at slot {end:,}"
            return Refused(f"cannot restore to slot {self._through:,}: {why}.")
        return None

    def _judge_rest(self) -> list[Flaw]:
        """Judge the segments beyond the route's end, and return the unreadable files that may be of this log."""
        self._ignore_earlier(reversed(self._waiting))
        self._inherit(*self._segments)
        foreign = set(self._listing.segments) - set(self.usable_segments())
        ends = {segment.facts.last_slot for segment in foreign} - {self._route.last_slot}
        flaws = []
        continued: set[int] = set()
        for flaw in self._listing.unreadable:
            if flaw.last_slot > self._route.last_slot and (flaw.first_slot - 1 in ends or flaw.first_slot in continued):
                continued.add(flaw.last_slot + 1)
            else:
                flaws.append(flaw)
        for segment in self._waiting:
            if segment.facts.first_slot in continued and segment.facts.previous:
                self._ignore(segment)
        self._inherit(*self._segments)
        return flaws

    def _explain_start(self, later: list[Segment]) -> Exception:
        """Return the error for an archive that does not reach the state's slot."""
        folder = self._listing.folder
        slot = self._start
        older = [segment.facts.last_slot for segment in self._segments if segment.facts.first_slot <= slot]
        if max(older, default=-1) >= slot:
            return Refused(
                f"the archive {folder} differs from the backup at slot {slot:,}: it is from another cluster with the "
                "same name. Use the archive of the cluster that was backed up."
            )
        advice = "use another directory"
        if later:
            following = later[0].facts
            if older and following.previous:
                return self._listing.hole(max(older), following.first_slot).error
            advice += f", or a backup from slot {following.first_slot - 1:,} or later"
            advice += ". To restore only the backup's own state, omit --archive"
        elif older:
            advice = f"it ends at slot {max(older):,}. If it is the right archive, the backup has more: omit --archive"
        return Refused(
            f"the archive {folder} has no segments of cluster {self._cluster_id} that continue from slot {slot:,}; "
            f"{advice}."
        )

    def _describe_gap(self, following: Segment) -> str:
        last = following.facts.first_slot - 1
        missing = f"slots {self._route.last_slot + 1:,} to {last:,}"
        return f"the archive lacks {missing}; the later slots need a backup from after slot {last - 1:,}"

    def _begins_by(self, segments: list[Segment], time_ms: float) -> bool:
        """Return whether the first timestamp in ``segments`` is known to be at most ``time_ms``."""
        for segment in segments:
            if segment.facts.time_ms:
                values = self._read(segment).values() if self._is_intact(segment) else ()
                stamps_ms = filter(None, map(stamp_of, values))
                return next(stamps_ms, segment.facts.time_ms) <= time_ms
        return False

    def _verdict(self, segment: Segment) -> bool | None:
        """Return whether a segment is of the route's log, or None if nothing has shown it yet."""
        return self._is_same_log.get(segment.link)

    def _inherit(self, *segments: Segment) -> None:
        """Give each segment without a verdict that of its predecessor. Pass a chain's oldest segment first."""
        for segment in segments:
            if segment.facts.previous in self._is_same_log:
                self._is_same_log.setdefault(segment.link, self._is_same_log[segment.facts.previous])

    def _ignore_earlier(self, segments: Iterable[Segment]) -> None:
        """Ignore the chains that reach beyond the route's last slot, and end before its log time."""
        for segment in segments:
            self._inherit(segment)
            if self._verdict(segment) is None and 0 < self._latest_ms[segment.link] < self._route.time_ms:
                self._ignore(segment)

    def _ignore(self, segment: Segment) -> None:
        self._is_same_log[segment.link] = False
        self._route.warnings.append(
            f"the chain with {segment.path} is ignored: it is from another cluster with the same name."
        )

    def _is_intact(self, segment: Segment) -> bool:
        if not (segment.is_verified or segment in self._damaged):
            try:
                check_segment(segment)
            except (Damaged, OSError) as error:
                self._damaged[segment] = Flaw(segment.facts.first_slot, segment.facts.last_slot, error)
        return segment.is_verified

    def _read(self, segment: Segment) -> dict[Slot, bytes]:
        if segment not in self._values:
            self._values[segment] = dict(read_segment(segment))
        return self._values[segment]


def _log_time(values: Mapping[Slot, bytes], through: int, before_ms: int) -> int:
    """Return the log time at slot ``through``, given the log time before ``values``."""
    return max([before_ms, *(stamp_of(value) for slot, value in values.items() if slot <= through)])


def check_archive(listing: ArchiveListing) -> tuple[list[str], list[str]]:
    """Read every segment, and return the archive's damage and its warnings. Raises ``OSError``."""
    problems = []
    warnings = list(listing.misnamed)
    for flaw in listing.flaws:
        if isinstance(flaw.error, PermissionError):
            raise flaw.error
        problems.append(str(flaw.error))
    # A segment that no longer exists was pruned meanwhile, which is no damage.
    problems += [damage for one in listing.segments if (damage := damage_of(one)) and exists(one.path)]
    for cluster_id, first in {one.facts.cluster_id: one.facts.first_slot for one in listing.segments[::-1]}.items():
        route = ArchiveResolver(listing, cluster_id, Slot(first - 1), 0).sweep()
        if route.obstacle:
            problems.append(str(route.obstacle))
        warnings += route.warnings
    return problems, warnings
