"""A node logs ``audit_done`` for a membership change only once the change is chosen."""

from collections.abc import Mapping, Sequence
from typing import Any

from structlog.testing import capture_logs

from replog.wire.client_messages import ChangeMembersAnswer, ChangeMembersRequest

from .drivers import Drivers


def audited(lines: Sequence[Mapping[str, Any]], event: str) -> list[int]:
    return [line["version"] for line in lines if line["event"] == event]


def test_a_change_is_audited_when_it_is_chosen() -> None:
    """The proposal is logged first, and the line for the chosen change names the same caller."""
    with capture_logs() as lines:
        cluster = Drivers()
        leader = cluster.leader()
        first, second = (node.number for node in cluster.nodes if node is not leader)
        leader.request(ChangeMembersRequest(1, (leader.number, first), (second,)))
        leader.turn()
        assert (audited(lines, "audit_proposed"), audited(lines, "audit_done")) == ([2], [])
        cluster.until(lambda: all(node.driver.replica.membership.version == 2 for node in cluster.nodes))
    (done,) = (line for line in lines if line["event"] == "audit_done")
    assert (done["what"], done["version"], done["other"]) == ("change_members", 2, leader.link.peer_address)


def test_a_dropped_change_is_not_audited_as_done() -> None:
    """The first leader stays silent even when it learns that its successor chose an equal change."""
    with capture_logs() as lines:
        cluster = Drivers()
        old = cluster.leader()
        others = [node for node in cluster.nodes if node is not old]
        request = ChangeMembersRequest(1, tuple(node.number for node in others), (old.number,))
        old.is_partitioned = True
        old.request(request)
        cluster.until(lambda: not old.is_leading and any(node.driver.replica.status().is_settled for node in others))
        assert [(answer.version, answer.code) for answer in old.received(ChangeMembersAnswer)] == [(2, "")]
        assert audited(lines, "audit_done") == []
        next(node for node in others if node.is_leading).request(request)
        cluster.until(lambda: all(node.driver.replica.membership.version == 2 for node in others))
        old.is_partitioned = False
        cluster.until(lambda: old.driver.replica.membership.version == 2)
    assert audited(lines, "audit_done") == [2]
