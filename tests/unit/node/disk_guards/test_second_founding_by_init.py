"""Nodes that are formatted as founders, although they should have joined n1, do not silently split the cluster."""

from contextlib import AbstractAsyncContextManager
from pathlib import Path

import pytest
import trio
from msgspec.structs import replace

import replog
from replog.cli.cluster.status import exit_code
from replog.client.admin.status_poll import _PollResult, _separate_namesakes, survey
from replog.net.rpc import ask
from replog.operations.joining import join_directory
from replog.paxos.ballot import NodeId
from replog.paxos.cluster_identity import NEVER_JOINED, Lineage
from replog.paxos.membership import Membership
from replog.storage.datadir.layout import format_directory
from replog.wire.client_messages import Status, StatusRequest
from replog.wire.status import NodeStatus
from tests.polling import eventually
from tests.ports import reserved_ports
from tests.unit.node.in_process_cluster import CLUSTER, DEADLINE_S
from tests.unit.node.machines import Ledger

pytestmark = pytest.mark.slow


class Hosts:
    """n1 is formatted alone, and n2 and n3 with all three members. Every configuration lists all three."""

    def __init__(self, folder: Path, second_cluster: bytes = CLUSTER) -> None:
        self.folder = folder
        self.members = {NodeId(node): f"127.0.0.1:{port}" for node, port in enumerate(reserved_ports(3), 1)}
        for node in self.members:
            founders = Membership(1, (node,) if node == 1 else tuple(self.members))
            cluster = CLUSTER if node == 1 else second_cluster
            format_directory(folder / f"n{node}", node=node, cluster=cluster, membership=founders)

    def open(self, directory: str) -> AbstractAsyncContextManager[replog.EmbeddedReplica]:
        config = replog.ReplicaConfig(data_dir=self.folder / directory, members=self.members)
        return replog.open_replica(config, Ledger(), options=replog.ClientOptions(timeout_s=DEADLINE_S))

    async def check_status(self, *nodes: int, code: int) -> None:
        with trio.fail_after(DEADLINE_S):
            while exit_code(report := await survey([self.members[one] for one in nodes], timeout_s=30)) != code:  # noqa: ASYNC110
                await trio.sleep(0.1)
        advice = " ".join(report.next_steps)
        assert "--endpoints ADDRESS` with a new directory" in advice
        assert not [word for word in ("remove", "replace", "recover", "rejoin", "delete", "init") if word in advice]


async def test_the_new_founders_abstain_and_can_then_join_one_at_a_time(tmp_path: Path) -> None:
    hosts = Hosts(tmp_path)
    async with hosts.open("n1") as n1:
        await n1.submit(b"a")
        async with hosts.open("n2") as n2, hosts.open("n3") as n3:
            await eventually(lambda: all(NEVER_JOINED in one.status().problem for one in (n2, n3)))
            await hosts.check_status(1, 2, 3, code=3)
            await hosts.check_status(2, code=3)
        async with replog.connect([hosts.members[1]]) as admin:
            await join_directory(admin, tmp_path / "new2", hosts.members[2])
            async with hosts.open("new2"):
                async with hosts.open("n3") as n3:
                    await eventually(lambda: NEVER_JOINED in n3.status().problem)
                    await eventually(lambda: "never joined" in n3.status().links["n1"])
                    await hosts.check_status(1, 2, 3, code=0)
                await join_directory(admin, tmp_path / "new3", hosts.members[3])
                async with hosts.open("new3") as n3:
                    result = await n3.submit(b"a")
                    assert result.reply == b"2"
                    await eventually(lambda: n3.status().applied_through >= result.slot)


async def test_a_split_while_the_first_node_was_down_is_reported_and_its_program_keeps_its_log(tmp_path: Path) -> None:
    hosts = Hosts(tmp_path)
    async with hosts.open("n1") as n1:
        for _ in range(5):
            await n1.submit(b"a")
    async with hosts.open("n2") as n2, hosts.open("n3"):
        assert (await n2.submit(b"a")).reply == b"1"
        async with hosts.open("n1") as n1:
            assert (await n1.submit(b"a")).reply == b"6"
            for nodes in ((1, 2, 3), (1, 2), (1, 3), (3,)):
                await hosts.check_status(*nodes, code=1)


async def test_an_embedded_client_skips_a_majority_with_another_cluster_id(tmp_path: Path) -> None:
    hosts = Hosts(tmp_path, second_cluster=bytes(len(CLUSTER)))
    async with hosts.open("n1") as n1, hosts.open("n2") as n2, hosts.open("n3"):
        assert (await n1.submit(b"a")).reply == b"1"
        # A restored cluster can have the same founders and the same first batch, so only its id differs.
        own = (await ask(hosts.members[1], StatusRequest(1), Status, timeout_s=DEADLINE_S)).welcome
        assert not n1._bridge.refusal_of(own)
        assert n1._bridge.refusal_of(replace(own, cluster=bytes(len(CLUSTER))))
        assert (await n2.submit(b"a")).reply == b"1"


@pytest.mark.parametrize("trouble", [{}, {"role": "follower"}, {"has_quorum": False}, {"is_storage_full": True}])
def test_only_clusters_that_both_accept_writes_are_rivals(trouble: dict[str, object]) -> None:
    def view(node: str, **changes: object) -> _PollResult:
        status = NodeStatus(**{"node": node, "cluster_id": "c", "role": "leader", "has_quorum": True} | changes)
        return _PollResult(node, node=node, cluster_id="c", status=status, lineage=Lineage(node.encode()))

    views = _separate_namesakes([view("n1"), view("n2", **trouble)])
    assert [one.is_rival_leader for one in views] == [not trouble] * 2
