"""A simulated cluster grows from one node, which is then wiped and starts a second log."""

from __future__ import annotations

import pytest

from replog.apply.sessions.session_table import SessionOptions
from replog.node.interface.events import ChangeMembers
from replog.node.settings import NodeOptions
from replog.paxos.membership import Member, Membership
from replog.paxos.options import PaxosOptions
from replog.sim.checkers.protocol import ProtocolChecker
from replog.sim.disk import SimDisk
from replog.sim.host.host import Host, address_of
from replog.sim.host.options import HostOptions
from replog.sim.network import Network, NetworkFaultParameters
from replog.sim.scheduler import Scheduler

from .wide_area import WideArea, Writes

FOUNDING = Membership(1, (1,))


class Grown(WideArea):
    def __init__(self, seed):
        self.scheduler, self.writes, self.hosts = Scheduler(seed), Writes(), {}
        self.network, self.checker = Network(self.scheduler, NetworkFaultParameters()), ProtocolChecker(FOUNDING)
        for node in (1, 2, 3):
            options = HostOptions(paxos=PaxosOptions(), sessions=SessionOptions(), node=NodeOptions())
            disk = SimDisk(b"grown", node, b"%d" % node, FOUNDING, random=self.scheduler.stream(f"disk {node}"))
            self.hosts[node] = Host(self.scheduler, self.network, self.checker, self.writes, options, disk)
        for host in self.hosts.values():
            host.peers = {node: other for node, other in self.hosts.items() if node != host.node}
            host.start()
        described = tuple(Member(node, address=address_of(node)) for node in (2, 3))
        for change in (ChangeMembers((1,), (2, 3), None, described), ChangeMembers((1, 2, 3), (), None, ())):
            self.run(3)
            self.hosts[1].put(change)
        self.run(3)
        assert self[2].membership.voters == (1, 2, 3)


@pytest.mark.parametrize("seed", range(2))
def test_a_wiped_sole_founder_votes_only_while_the_others_have_no_leader(seed):
    cluster = Grown(seed)
    founder, third = cluster.hosts[1], cluster.hosts[3]

    def votes_after_start_of(host):
        if host.is_up:
            host.crash("it restarts")
        host.start()
        cluster.run(8)
        return cluster[1].status().is_voting

    for host in (founder, third):
        host.crash("its host is lost")
    cluster.run(3)
    founder.replace_disk(b"wiped")
    founder.checker = ProtocolChecker(FOUNDING)  # its log is another one
    assert votes_after_start_of(founder)
    assert not votes_after_start_of(third)
    assert not votes_after_start_of(founder)
    third.crash("it is obsolete")
    cluster.run(3)
    assert votes_after_start_of(founder)
