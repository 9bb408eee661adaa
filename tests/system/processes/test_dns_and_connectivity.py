"""Real replicas with slow DNS or broken connections, and what ``replog status`` reports about them."""

import shutil
from collections.abc import Callable
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
import trio

from replog import LocalCluster, local_cluster
from replog.client.admin.cluster_report import ClusterReport
from replog.client.admin.status_poll import survey
from replog.paxos.ballot import NodeId, parse_node
from replog.storage.datadir.layout import format_directory, read_identity
from tests.ports import reserved_ports

from .load import DEADLINE_S, MACHINE
from .slow_dns import DOMAIN, SLOW_S

pytestmark = [pytest.mark.slow, pytest.mark.processes]


async def poll_report(cluster: LocalCluster, until: Callable[[ClusterReport], bool]) -> ClusterReport:
    """Poll the cluster, and return the first report that satisfies ``until``, or the last one at the deadline."""
    report = await survey(cluster.endpoints, timeout_s=2.0)
    with trio.move_on_after(DEADLINE_S):
        while not until(report):
            report = await survey(cluster.endpoints, timeout_s=2.0)
    return report


def is_healthy(report: ClusterReport) -> bool:
    return report.verdict == "healthy"


class NamedCluster(LocalCluster):
    """A cluster whose members are configured with host names instead of IP addresses."""

    def _config_text(self, name: str) -> str:
        text = super()._config_text(name)
        for other in self.nodes:
            address = self.endpoint(other)
            text = text.replace(f'{other} = "{address}"', f'{other} = "{address.replace("127.0.0.1", other + DOMAIN)}"')
        return f'bind = "{self.endpoint(name)}"\n{text}'


@pytest.mark.long
async def test_nodes_elect_a_leader_despite_slow_dns_lookups(tmp_path: Path) -> None:
    """The nodes connect and fail over although each DNS lookup takes longer than the connect timeout."""
    members = {NodeId(number): f"127.0.0.1:{port}" for number, port in enumerate(reserved_ports(3), 1)}
    settings = {"transport": {"dial_timeout_s": SLOW_S / 4}}
    cluster = NamedCluster(tmp_path, members, "tests.system.processes.slow_dns:Ledger", settings)
    cluster._format()
    async with AsyncExitStack() as stack:
        stack.callback(cluster._end_all)
        for name in cluster.nodes:
            cluster._spawn(name)
        await cluster.wait_until_serving()
        assert (await poll_report(cluster, is_healthy)).verdict == "healthy"
        async with cluster.client() as client:
            await client.submit(b"one", timeout=DEADLINE_S)
            victim = await cluster.leader()
            cluster.kill(victim)
            await client.submit(b"two", timeout=DEADLINE_S)
            await cluster.start(victim)
        assert (await poll_report(cluster, is_healthy)).verdict == "healthy"


async def test_status_reports_a_missing_link_and_lowers_fault_tolerance(tmp_path: Path) -> None:
    """The status report names a missing connection and counts it against fault tolerance.

    n1 and n3 have wrong addresses for each other. All nodes are up, but losing n2 would stop writes.
    """
    async with local_cluster(state_machine=MACHINE, data_dir=tmp_path) as cluster:
        assert (await poll_report(cluster, is_healthy)).summary.endswith("writes OK, survives 1 failure")
        for name, other, closed_port in zip(("n1", "n3"), ("n3", "n1"), reserved_ports(2), strict=True):
            await cluster.stop(name)
            config = tmp_path / f"{name}.toml"
            config.write_text(config.read_text().replace(cluster.endpoint(other), f"127.0.0.1:{closed_port}"))
            await cluster.start(name)
        report = await poll_report(cluster, lambda report: report.can_write and len(report.gaps) == 1)
    assert (report.verdict, report.can_write, report.failures_survived) == ("degraded", True, 0)
    assert "3 of 3 voters up" in report.summary
    assert "one more failure stops writes, n1 and n3 do not hear each other" in report.summary
    assert any("n1 and n3 do not hear each other: connection refused" in step for step in report.next_steps)


async def test_a_reformatted_node_counts_as_down(tmp_path: Path) -> None:
    """A reformatted node responds, but its peers reject it. The status report counts it as down and says why."""
    async with local_cluster(state_machine=MACHINE, data_dir=tmp_path) as cluster:
        async with cluster.client() as client:
            await client.submit(b"one", timeout=DEADLINE_S)
        await poll_report(cluster, is_healthy)
        victim = next(name for name in cluster.nodes if name != "n1")
        await cluster.stop(victim)
        directory = cluster.data_dir(victim)
        identity = read_identity(directory)
        assert identity is not None
        shutil.rmtree(directory)
        node = NodeId(parse_node(victim))
        format_directory(directory, node=node, cluster=identity.cluster, membership=identity.membership)
        await cluster.start(victim)
        report = await poll_report(
            cluster, lambda report: report.can_write and "reformatted" in " ".join(report.next_steps)
        )
    assert (report.verdict, report.failures_survived) == ("degraded", 0)
    assert "2 of 3 voters up" in report.summary
