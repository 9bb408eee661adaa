"""Combines the nodes' reports on each method of a typed service into one for the cluster."""

from collections import defaultdict
from typing import Any

import attrs

from replog.apply.deploys.versions import LOGGED_RESULTS
from replog.wire.status import MethodActivity

from .status_poll import ClusterObservation


def cluster_methods(observation: ClusterObservation) -> list[MethodActivity]:
    """Return the activity of each method, those that failed first.

    Each call runs on one node, so the nodes' counts are added, also those of an earlier leader. Before cluster version
    17, every node runs every command. Only the leader's counts of commands are then taken.
    """
    statuses = observation.statuses
    source = observation.report.leader or max(statuses, key=lambda node: statuses[node].applied_through, default="")
    runs_once = any(status.versions.cluster_version >= LOGGED_RESULTS for status in statuses.values())
    reported: defaultdict[tuple[str, str], list[MethodActivity]] = defaultdict(list)
    for node, status in statuses.items():
        for one in status.methods:
            if runs_once or one.kind == "query" or node == source:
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
