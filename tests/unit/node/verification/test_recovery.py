"""A node whose state is invalid keeps requesting snapshots until it gets a usable one."""

from __future__ import annotations

from replog.apply.applier import Applier
from replog.apply.verified_results import Refutation
from replog.paxos.ballot import NodeId, Slot
from tests.verification.scenarios.interpreter import ScenarioInterpreter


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

    host.driver.apply_queue._make_applier = first_is_outdated
    for command in ("submit n1 x1", "until refuted n3", "until verified n3"):
        stage.play(command)
    assert len(installed) == 2
