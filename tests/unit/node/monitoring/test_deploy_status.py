"""What ``replog status`` says about running nodes during a deploy (D1 to D3)."""

from pathlib import Path

import msgspec
import pytest

import replog
from replog.client.admin.cluster_report import ClusterReport
from replog.client.admin.status_poll import poll_cluster
from replog.node.monitoring.public_status import without_data
from replog.node.monitoring.status_provider import metrics
from tests.polling import eventually
from tests.unit.node.in_process_cluster import InProcessCluster, Member, running_cluster
from tests.unit.node.machines import Ledger

pytestmark = pytest.mark.slow


def build(**added_fields: int) -> replog.Service:
    """Return a service whose rows have the added fields, with these defaults."""
    fields = [(name, int, default) for name, default in added_fields.items()]
    room = msgspec.defstruct("Room", [("name", str), *fields], frozen=True)

    class Hotel(replog.Service):
        rooms = replog.Table[int, room]()

        @replog.command
        def open(self, number: int) -> None:
            self.rooms[number] = room("suite")

    return Hotel()


async def restart(member: Member, machine: replog.StateMachine) -> None:
    await member.stop()
    member.machine = machine
    await member.start()


async def healthy_report(cluster: InProcessCluster) -> ClusterReport:
    reports = []

    async def is_healthy() -> bool:
        await cluster.wait_until_converged()
        reports.append((await poll_cluster(cluster.endpoints, timeout_s=30)).report)
        return reports[-1].verdict == "healthy"

    await eventually(is_healthy, "the cluster is healthy")
    return reports[-1]


def deploy_steps(report: ClusterReport) -> list[str]:
    """Return the advice without the nodes' own warnings, because a busy machine makes them report pauses."""
    warnings = tuple(warning for member in report.members for warning in member.warnings)
    return [step for step in report.next_steps if not step.endswith(warnings)]


async def test_the_status_and_a_refused_transfer_name_the_voters_that_hold_a_deploy_back(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, machine=lambda _: build()) as cluster, cluster.client() as client:
        await client.call(type(build()).open, 1)
        assert deploy_steps(await healthy_report(cluster)) == []

        await restart(cluster[3], build(beds=2))
        report = await healthy_report(cluster)
        assert [one.versions.has_other_code for one in report.members] == [False, False, True]
        (step,) = deploy_steps(report)
        assert "To finish that deploy, restart n1, n2 with it" in step
        with pytest.raises(replog.Refused, match="restart n1, n2 with the code of n3"):
            await client.transfer_leadership("n3")

        await restart(cluster[2], build(beds=2))
        report = await healthy_report(cluster)
        assert (report.leader, "restart n1 with it" in report.next_steps[0]) == ("n1", True)

        await restart(cluster[1], build(beds=2))
        await client.call(type(build()).open, 2)
        assert deploy_steps(await healthy_report(cluster)) == []
        assert "\nreplog_slots_void_total " in metrics(cluster[1].node)


async def test_the_status_names_a_node_that_would_misread_the_leaders_rows(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, machine=lambda _: build()) as cluster, cluster.client() as client:
        await healthy_report(cluster)
        for member, machine in ((cluster[2], build(beds=2)), (cluster[3], build(floor=1))):
            await restart(member, machine)
            await healthy_report(cluster)
        await cluster[1].stop()
        await client.call(type(build()).open, 1)
        await cluster.wait_until_converged()
        (follower,) = await cluster.followers()
        report = (await poll_cluster(cluster.endpoints, timeout_s=30)).report
        assert report.can_write
        assert f"queries go from n{follower.number} to the leader" in report.next_steps[1]


class Described(Ledger):
    """A build whose check of the state fails once ``finding`` is set."""

    def __init__(self, description: bytes) -> None:
        super().__init__()
        self.description = description
        self.finding = ""

    def check_state(self, view: replog.StateView, stored: bytes | None) -> bytes:
        if self.finding:
            raise replog.SchemaChanged(self.finding)
        return self.description


async def test_the_status_says_why_a_nodes_code_is_refused_and_the_admin_port_does_not(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, machine=lambda _: Described(b"old")) as cluster:
        await healthy_report(cluster)
        deployed = cluster[2], cluster[3]
        for member in deployed:
            await restart(member, Described(b"new"))
            await healthy_report(cluster)
            member.machine.finding = "the row secret is unreadable"
        await cluster[1].stop()
        await eventually(lambda: all(member.node.status().versions.code_problem for member in deployed))

        report = (await poll_cluster(cluster.endpoints, timeout_s=30)).report
        assert (report.verdict, report.can_write) == ("degraded", False)
        assert [step[:3] for step in report.next_steps if "the row secret is unreadable" in step] == ["n2:", "n3:"]
        assert report.next_steps[2].startswith("restart n2, n3 with the code that last led")
        assert "secret" not in repr(await poll_cluster(cluster.endpoints, timeout_s=30, redact=without_data))

        await cluster[1].start()
        async with cluster.client() as client:
            await client.submit(b"a")
        assert (await healthy_report(cluster)).leader == "n1"
