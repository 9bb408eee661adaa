"""Sums the applier's counts of each method, since the node started and over the last minute."""

from collections import defaultdict, deque
from collections.abc import Callable, Mapping
from typing import Final

from replog.apply.execution.method_counters import CountsByKind, MethodCounts
from replog.wire.status import MethodActivity

RECENT_SPANS: Final = 30
"""How many of the sampler's two-second intervals count as recent: one minute."""
METHODS_REPORTED_MAX: Final = 100
"""The number of methods in a status report. It prefers those that failed, and then those that took the most time."""

type _Counts = defaultdict[tuple[str, str], MethodCounts]


class MethodStatistics:
    """The counts of each method, by kind and name. They outlive an applier, which a snapshot replaces.

    Args:
        take: Returns the current applier's counts since the last call.
        clock: Returns seconds since an arbitrary origin.
    """

    def __init__(self, take: Callable[[], CountsByKind], clock: Callable[[], float]) -> None:
        self._take = take
        self._clock = clock
        self._totals: _Counts = defaultdict(MethodCounts)
        self._spans: deque[tuple[float, _Counts]] = deque([(clock(), defaultdict(MethodCounts))], RECENT_SPANS)
        """The start and the counts of each recent interval. The last one is still open."""

    def begin_span(self) -> None:
        """Close the current interval, and forget the oldest one."""
        self.totals()
        self._spans.append((self._clock(), defaultdict(MethodCounts)))

    def totals(self) -> Mapping[tuple[str, str], MethodCounts]:
        """Return the counts since the node started."""
        for kind, methods in self._take().items():
            for name, counts in methods.items():
                self._totals[kind, name].add(counts)
                self._spans[-1][1][kind, name].add(counts)
        return self._totals

    def recent(self) -> Mapping[tuple[str, str], MethodCounts]:
        """Return the counts of the last minute, for every method that has run since the node started."""
        found = {key: MethodCounts() for key in self.totals()}
        for _, span in self._spans:
            for key, counts in span.items():
                found[key].add(counts)
        return found

    def report(self) -> list[MethodActivity]:
        """Return the methods that ran in the last minute, or have failed since the node started."""
        seconds = round(self._clock() - self._spans[0][0], 3)
        found = [
            MethodActivity(
                method=name,
                kind=kind,
                seconds=seconds,
                calls=counts.calls,
                rejections=counts.rejections,
                failures=counts.failures,
                total_ms=round(1000 * counts.total_s, 3),
                longest_ms=round(1000 * counts.longest_s, 3),
                failures_since_start=self._totals[kind, name].failures,
            )
            for (kind, name), counts in self.recent().items()
            if counts.calls or self._totals[kind, name].failures
        ]
        return sorted(found, key=MethodActivity.urgency)[:METHODS_REPORTED_MAX]
