"""The membership changes of bootstrap mode, against a running cluster."""

from pathlib import Path

import pytest

import replog
from replog.operations.bootstrap.decision import ConditionalChange
from replog.operations.bootstrap.requests import request_change
from replog.paxos.ballot import NodeId
from replog.paxos.member_labels import labelled_incarnation
from replog.paxos.membership import Member
from tests.ports import reserved_ports
from tests.system.processes.ledger_machine import Ledger

from .test_embedded import DEADLINE_S, configs


@pytest.mark.slow
async def test_a_change_that_was_derived_from_an_earlier_membership_is_refused(tmp_path: Path) -> None:
    """Otherwise it would undo whatever has changed in between, here the addition of a learner."""
    (config,) = configs(tmp_path, ("only",))
    first, second = (f"127.0.0.1:{port}" for port in reserved_ports(2))
    joiner = Member(NodeId(3), second, labelled_incarnation("joiner", bytes(6)))
    async with replog.open_replica(config, Ledger()) as replica:
        await replica.submit(b"first", timeout=DEADLINE_S)
        seen = await replica.members(timeout=DEADLINE_S)
        await replica.change_members(["n1"], ["n2"], addresses={"n2": first}, timeout=DEADLINE_S)

        outdated = ConditionalChange(seen.version, (NodeId(1),), (joiner.node,), joiner)
        problem = await request_change(outdated, [config.bootstrap.own_address], config.tls)

        assert (await replica.members(timeout=DEADLINE_S)).learners == ("n2",)
        assert problem
