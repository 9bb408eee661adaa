"""Find the connections between nodes that work, but are too long for an election or too slow for the write load."""

import math
from collections.abc import Iterator, Sequence
from itertools import combinations

import attrs

from replog.support.manual import DOCS

from .member_report import MemberReport

_DISTANCE_MS_MAX = 1000
"""No distance explains a longer round trip, even by satellite."""
_SEE = f'see "a link is slow" in {DOCS}/operate/troubleshooting.md.'


@attrs.frozen
class RoundTrip:
    """The shortest recent round trip between two nodes. One busy end cannot lengthen it, because both measure it."""

    first: MemberReport
    second: MemberReport
    time_ms: float

    @property
    def is_too_long(self) -> bool:
        """Whether two voters cannot rely on each other in an election, which ignores late heartbeat replies."""
        limits_ms = [end.election_timeout_ms for end in (self.first, self.second) if end.election_timeout_ms]
        return self.first.is_voter and self.second.is_voter and self.time_ms >= min(limits_ms, default=math.inf)


def round_trips(members: Sequence[MemberReport]) -> Iterator[RoundTrip]:
    """Yield the round trip of each pair of running members that either has measured."""
    for first, second in combinations([member for member in members if member.up and member.belongs], 2):
        measured = first.round_trips_ms.get(second.node), second.round_trips_ms.get(first.node)
        if first.cluster_id == second.cluster_id and any(measured):
            yield RoundTrip(first, second, min(filter(None, measured)))


def link_problems(members: Sequence[MemberReport]) -> Iterator[tuple[str, str]]:
    """Yield a description of each kind of slow connection, and what to do about it."""
    trips = list(round_trips(members))
    behind = {*member.slow_links for member in members}
    if saturated := [trip for trip in trips if _is_saturated(trip, behind)]:
        yield (
            f"the link {_between(saturated)} is too slow for the writes",
            f"messages queue {_between(saturated)}: add bandwidth or CPU, or write less; {_SEE}",
        )
    if far := [trip for trip in trips if trip.is_too_long and trip not in saturated]:
        longest_ms = max(trip.time_ms for trip in far)
        interval_ms = min(member.heartbeat_interval_ms or math.inf for member in members)
        rounds = math.ceil(1.25 * longest_ms / interval_ms) + 1
        yield (
            f"the round trip {_between(far)} is too long to fail over ({longest_ms:,.0f} ms)",
            f"if the round trip is as long without load, set `[paxos] election_rounds = {rounds}` on every node, or "
            f"move the voters closer together; {_SEE}",
        )


def _is_saturated(trip: RoundTrip, behind: set[str]) -> bool:
    """Return whether a round trip measures a queue and not a distance. The nodes in ``behind`` keep losing ground."""
    first = trip.first
    second = trip.second
    is_loaded = any(end.node in behind or end.is_fetching for end in (first, second))
    is_queued = trip.is_too_long and (is_loaded or trip.time_ms > _DISTANCE_MS_MAX)
    return is_queued or first.node in second.slow_links or second.node in first.slow_links


def _between(trips: Sequence[RoundTrip]) -> str:
    return " and ".join(f"between {trip.first.node} and {trip.second.node}" for trip in trips)
