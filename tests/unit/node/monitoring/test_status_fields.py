"""A status value passes through ``ReplicaStatus``, ``NodeStatus`` and ``MemberReport``, and no step forgets it.

A field that a step forgets to copy would silently keep its default. These tests find the fields that two classes share
by name, give each one another value in turn, and expect that value in the next class.
"""

from collections.abc import Mapping
from pathlib import Path
from typing import Any, get_type_hints

import attrs
import msgspec
import pytest

from replog.client.admin.member_report import MemberReport
from replog.client.admin.status_poll import poll_cluster
from replog.node.monitoring.status import report
from replog.paxos.ballot import NodeId, Slot
from replog.paxos.replica import Replica
from replog.paxos.replication.proposer import Role
from replog.paxos.status import ReplicaStatus
from replog.wire.status import NodeStatus, NodeVersions
from tests.polling import DEADLINE_S
from tests.unit.cli.fake_nodes import fake_cluster
from tests.unit.node.in_process_cluster import running_cluster

SAMPLES: dict[object, object] = {
    int: 7001,
    int | None: 7002,
    Slot: 7003,
    float: 7.25,
    float | None: 7.5,
    str: "a sample",
    list[str]: ["n7"],
    dict[str, str]: {"n7": "a sample"},
    dict[str, float]: {"n7": 7.75},
    NodeVersions: NodeVersions(machine_version=7),
}
"""A value of each type that is no field's default. Add one here if a field has a new type."""

CONVERTED: dict[str, tuple[object, object]] = {
    "role": (Role.PREPARING, "candidate"),
    "leader": (NodeId(1), "n1"),
    "awaited_peers": ((NodeId(7),), ["n7"]),
}
"""The fields whose type changes: a value in ``ReplicaStatus``, and the same value in ``NodeStatus``."""


def shared_fields(source: type, target: type) -> list[str]:
    """Return the names of the fields that both classes have."""
    return sorted(get_type_hints(source).keys() & get_type_hints(target).keys())


def other_value(source: type, target: type, name: str) -> Any:
    """Return a value for a field of ``source`` that differs from the default of that field in ``target``."""
    default = attrs.fields_dict(target)[name].default
    kind = get_type_hints(source)[name]
    value = not default if kind is bool else SAMPLES[kind]
    assert value != default
    return value


@pytest.mark.slow
async def test_the_node_reports_each_field_of_the_replica_that_has_the_same_name(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    expected = {}
    reported = {}
    async with running_cluster(tmp_path, count=1) as cluster:
        node = (await cluster.leader()).node
        real = node.replica.status()
        for name in shared_fields(ReplicaStatus, NodeStatus):
            if name in CONVERTED:
                value, expected[name] = CONVERTED[name]
            else:
                value = expected[name] = other_value(ReplicaStatus, NodeStatus, name)
            changed = msgspec.structs.replace(real, **{name: value})
            with monkeypatch.context() as patch:
                patch.setattr(Replica, "status", lambda _replica, status=changed: status)
                reported[name] = getattr(report(node), name)
    assert "is_left_behind" in expected
    assert reported == expected


def with_its_causes(name: str, value: object) -> Mapping[str, object]:
    """Return the ``NodeStatus`` fields that give a member's field ``name`` that value.

    The poll decides from the membership whether a node is a voter.
    """
    if name == "is_voter":
        return {"is_voter": False, "voters": ["n2"], "learners": ["n1"]}
    return {name: value}


@pytest.mark.slow
async def test_a_poll_reports_each_field_of_the_node_that_has_the_same_name() -> None:
    expected = {}
    reported = {}
    with fake_cluster(1) as (node,):
        identity = {"node": node.name, "cluster_id": node.cluster}  # these must agree with the handshake
        for name in shared_fields(NodeStatus, MemberReport):
            value = identity[name] if name in identity else other_value(NodeStatus, MemberReport, name)
            node.status = dict(with_its_causes(name, value))
            observation = await poll_cluster([node.address], timeout_s=DEADLINE_S)
            (member,) = observation.report.members
            reported[name] = getattr(member, name)
            expected[name] = value
    assert "is_left_behind" in expected
    assert reported == expected
