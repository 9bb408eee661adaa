"""Combines the nodes' reports on each method of a typed service into one for the cluster."""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING, Any

import attrs

from replog.wire.status import MethodActivity

if TYPE_CHECKING:
    from .status_poll import ClusterObservation


def cluster_methods(observation: ClusterObservation) -> list[MethodActivity]:
    """Return the activity of each method, those that failed first.

    A query runs on one node, so its counts are added. Every node runs every command, so one node's counts are taken:
    the leader's, because a node that catches up runs old commands.
    """
    statuses = observation.statuses
    source = observation.report.leader or max(statuses, key=lambda node: statuses[node].applied_through, default="")
    reported: defaultdict[tuple[str, str], list[MethodActivity]] = defaultdict(list)
    for node, status in statuses.items():
        for one in status.methods:
            if one.kind == "query" or node == source:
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
