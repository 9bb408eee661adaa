"""Combines the nodes' reports on each method of a typed service into one for the cluster."""

from collections import defaultdict
from typing import Any

import attrs

from replog.client.admin.status_poll import ClusterObservation
from replog.wire.status import MethodActivity


def cluster_methods(observation: ClusterObservation) -> list[MethodActivity]:
    """Return the activity of each method, those that failed first.

    Each call runs on one node, so the nodes' counts are added, also those of an earlier leader.
    """
    reported: defaultdict[tuple[str, str], list[MethodActivity]] = defaultdict(list)
    for status in observation.statuses.values():
        for one in status.methods:
            reported[one.kind, one.method].append(one)
    return sorted(map(_sum, reported.values()), key=MethodActivity.urgency)


def _sum(reports: list[MethodActivity]) -> MethodActivity:
    added = ("calls", "rejections", "failures", "total_ms", "failures_since_start")
    totals: dict[str, Any] = {name: sum(getattr(one, name) for one in reports) for name in added}
    return attrs.evolve(
        reports[0],
        seconds=max(one.seconds for one in reports),
        longest_ms=max(one.longest_ms for one in reports),
        **totals,
    )
