"""The simulator never takes the last intact copy of a slot from the members."""

from types import SimpleNamespace

import pytest

from replog.paxos.membership import Membership
from tests.simulator.checkers.membership import MembershipChecker
from tests.simulator.faults.disk import DiskFaults
from tests.simulator.faults.membership import MemberFaults
from tests.simulator.faults.targets import FaultTargets
from tests.simulator.scheduler import Scheduler

NODES = {1, 2, 3}


def with_the_only_copy_on_node_3(membership, seed=0):
    checker = SimpleNamespace(members=MembershipChecker(membership))
    corrupt = SimpleNamespace(damaged={4}, is_intact=lambda _: False)
    intact = SimpleNamespace(damaged=set(), is_intact=lambda _: True)
    hosts = {
        node: SimpleNamespace(node=node, checker=checker, disk=disk, durable_through=0, is_leading=False)
        for node, disk in enumerate((corrupt, corrupt, intact), 1)
    }
    return FaultTargets(Scheduler(seed, None), None, hosts, membership)


@pytest.mark.parametrize(("learners", "is_recoverable"), [((3,), True), ((), False)])
def test_only_the_copy_of_a_member_counts(learners, is_recoverable):
    targets = with_the_only_copy_on_node_3(Membership(1, (1, 2), learners))
    assert DiskFaults(targets).is_recoverable(NODES) == is_recoverable


@pytest.mark.parametrize(("learners", "is_recoverable"), [((3,), True), ((), False)])
def test_a_copy_does_not_count_once_its_removal_is_requested(learners, is_recoverable):
    targets = with_the_only_copy_on_node_3(Membership(1, (1, 2, 3)))
    targets.on_asked((1, 2), learners)
    assert DiskFaults(targets).is_recoverable(NODES) == is_recoverable


def test_every_member_may_be_removed_except_the_one_with_the_last_copy():
    membership, requests = Membership(1, (1, 2, 3)), []
    status = SimpleNamespace(membership=membership, peers={})
    for seed in range(200):
        targets = with_the_only_copy_on_node_3(membership, seed)
        leader = targets.hosts[1]
        leader.is_leading, leader.replica, leader.put = True, SimpleNamespace(status=lambda: status), requests.append
        MemberFaults(targets, DiskFaults(targets))._change_members()
    assert {node for one in requests for node in NODES - {*one.voters, *one.learners}} == {1, 2}
