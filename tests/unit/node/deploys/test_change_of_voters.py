"""What a leader answers and audits while a change of voters waits for a digest certificate (V15)."""

from __future__ import annotations

from structlog.testing import capture_logs

from replog.apply.outcomes import Replies
from replog.paxos.effects import NoChangeCode
from replog.paxos.messages import DigestReport
from replog.storage.datadir.create import FOUNDING_VERSION
from replog.wire.client_messages import ChangeMembersAnswer, ChangeMembersRequest
from tests.unit.node.drivers import DrivenNode, Drivers
from tests.unit.node.test_membership_audit import audited


def started() -> tuple[Drivers, DrivenNode, list[DrivenNode]]:
    cluster = Drivers(3, founding_version=FOUNDING_VERSION, codes=dict.fromkeys((1, 2, 3), "code"))
    leader = cluster.leader()
    cluster.until(lambda: not leader.driver.applier.code_state.is_guarded)
    return cluster, leader, [node for node in cluster.nodes if node is not leader]


def release_uncertified_reply(cluster: Drivers, leader: DrivenNode) -> None:
    for node in cluster.nodes:
        node.drops = lambda message: isinstance(message, DigestReport)
    leader.submit(b"a")
    cluster.until(lambda: leader.received(Replies))


def test_a_dry_run_changes_nothing() -> None:
    cluster, leader, (first, second) = started()
    leader.request(ChangeMembersRequest(1, (leader.number, first.number), (second.number,), is_dry_run=True))
    end_s = cluster.clock.now_s + 1
    cluster.until(lambda: cluster.clock.now_s > end_s)
    assert [answer.code for answer in leader.received(ChangeMembersAnswer)] == [""]
    assert leader.driver.replica.membership.version == 1


def test_a_change_that_the_checks_refuse_does_not_wait() -> None:
    cluster, leader, (first, second) = started()
    release_uncertified_reply(cluster, leader)
    leader.request(ChangeMembersRequest(1, (leader.number, first.number), (second.number,), if_version=7))
    cluster.settle()
    assert [answer.code for answer in leader.received(ChangeMembersAnswer)] == [NoChangeCode.OTHER_VERSION.value]


def test_a_waiting_change_is_not_audited_as_done_because_an_earlier_one_is() -> None:
    with capture_logs() as lines:
        cluster, leader, (first, second) = started()
        replica = leader.driver.replica
        leader.request(ChangeMembersRequest(1, (leader.number, first.number), (second.number,)))
        cluster.until(lambda: replica.membership.version == 2 and replica.status().is_settled)
        cluster.until(lambda: not leader.driver.applier.code_state.is_guarded)
        release_uncertified_reply(cluster, leader)
        leader.request(ChangeMembersRequest(2, (leader.number,), (first.number, second.number)))
        cluster.settle()
        assert (audited(lines, "audit_proposed"), audited(lines, "audit_done")) == ([2, 3], [2])
        first.drops = lambda _message: False
        cluster.until(lambda: replica.membership.version == 3)
    assert audited(lines, "audit_done") == [2, 3]
