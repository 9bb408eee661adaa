"""A node whose state is invalid keeps requesting snapshots until it gets a usable one."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from replog.apply.applier import Applier
from replog.apply.deploys.verified_results import Refutation
from replog.apply.submission_format import CodeInForce
from replog.node.deploys.divergence_recovery import DivergenceRecovery
from replog.node.settings import NodeOptions
from replog.paxos.ballot import NodeId, Slot
from replog.paxos.messages import CommandResult, CompareReply
from tests.unit.service.test_rejections import ORDER, PUT, Node, Shop
from tests.verification.scenarios.interpreter import ScenarioInterpreter


@pytest.mark.slow
def test_an_outdated_installed_snapshot_is_replaced_by_another() -> None:
    """The end of the first installation must not cancel the request for the second."""
    stage = ScenarioInterpreter()
    for command in ("leading n1 of 3 verified=1", "shutdown n3", "deploy n3 strict", "until guarded n1,n2,n3"):
        stage.play(command)
    host = stage.hosts[NodeId(3)]
    installed: list[Applier] = []

    def first_is_outdated() -> Applier:
        applier = host.new_applier()
        if not installed:
            slot = Slot(applier.applied_through + 1)
            applier.refutation = Refutation(slot, slot, b"", b"", "", is_explained=True, is_outdated=True)
        installed.append(applier)
        return applier

    host.driver.position._make_applier = first_is_outdated
    for command in ("submit n1 x1", "until refuted n3", "until verified n3"):
        stage.play(command)
    assert len(installed) == 2


def recovery_of(replica):
    replica.options.heartbeat_interval_s, replica.peers = 0.1, {}
    return DivergenceRecovery(replica, NodeOptions(), "new", Mock(), Mock())


def test_the_finding_names_the_method_and_the_row() -> None:
    node, recovery = Node(Shop()), recovery_of(Mock())
    node.slot(CodeInForce("first", is_guarded=True))
    slot = node.submit(ORDER, PUT)[0].slot
    recovery.on_refuted(node.applier, Refutation(slot, slot, b"a", b"b", "old", is_explained=True), 0.0)
    own = node.applier.command_result(slot, 1)
    theirs = CommandResult(slot, 1, own.reply, dict.fromkeys(own.writes, b"other"))
    recovery.on_reply(NodeId(2), CompareReply("old", theirs))
    assert recovery.finding.endswith(f"a call of put (command 1 of slot {slot}): stock['tea'] has another value")


def test_code_that_is_too_new_fetches_no_snapshot_that_it_could_not_run():
    recovery = recovery_of(replica := Mock(leader=None))
    applier = Node(Shop()).applier
    recovery.on_refuted(applier, Refutation(5, 5, b"", b"", "", is_explained=True, is_outdated=True), 0.0)
    for now_s in range(1, 5):
        assert not recovery.step(now_s, is_needed=True, is_newer_state_known=False)
        assert recovery.deadline_s > now_s
    assert recovery.step(5.0, is_needed=False, is_newer_state_known=True)
    assert replica.fetch_snapshot.call_count == 1


def test_code_in_force_that_is_refuted_again_and_again_backs_off():
    recovery = recovery_of(Mock())
    applier = Mock(**{"command_hashes.return_value": {}})
    waits_s = []
    for now_s in (0.0, 1.0, 3.0, 6.0, 1000.0):
        recovery.on_refuted(applier, Refutation(5, 5, b"a", b"b", "old", is_explained=True), now_s)
        waits_s.append(recovery.deadline_s - now_s)
        recovery.on_state_replaced()
        recovery.on_code_in_force()
    assert waits_s == [0.0, 1.0, 2.0, 4.0, 0.0]
