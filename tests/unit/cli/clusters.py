"""Build ``MemberReport`` values for tests of the status views."""

from collections.abc import Sequence
from typing import Any

from replog.client.admin import cluster_report
from replog.client.admin.cluster_report import ClusterReport, MemberReport
from replog.client.admin.quorum_analysis import own_cluster

CLUSTER = "e4c1" + "0" * 26 + "9a"


def up(node: int, **changes: Any) -> MemberReport:
    """Return the report of a healthy voter, with ``changes`` applied. Node 1 is the leader."""
    fields: dict[str, Any] = {
        "node": f"n{node}",
        "address": f"10.0.0.{node}:7101",
        "up": True,
        "role": "leader" if node == 1 else "follower",
        "ballot": "17.n1",
        "leader": "n1",
        "chosen_through": 1_204_311,
        "applied_through": 1_204_311 if node == 1 else 1_204_309,
        "cluster_id": CLUSTER,
        "disk_bytes": 412_000_000,
        "sync_p99_ms": 1.9,
        "clock_offset_ms": 3,
        "version": "0.1.0",
    }
    return MemberReport(**{**fields, **changes})


def down(node: int, problem: str = "refused") -> MemberReport:
    """Return the report of a voter that did not respond."""
    return MemberReport(node=f"n{node}", address=f"10.0.0.{node}:7101", up=False, problem=problem)


def judge(members: Sequence[MemberReport], **facts: Any) -> ClusterReport:
    """Evaluate the cluster that most of ``members`` belong to."""
    return cluster_report.judge(members, cluster_id=own_cluster([member.cluster_id for member in members]), **facts)
