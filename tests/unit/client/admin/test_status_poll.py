"""Discovering the whole cluster from any endpoint: which nodes are found, their names, and which count as voters."""

from typing import Any

import pytest

from replog.cli.views.status_table import membership_line, saved_lines, state_text
from replog.client.admin import status_poll
from replog.client.admin.cluster_report import SavedReport
from replog.client.admin.status_poll import REFORMATTED, survey
from replog.net.rpc import ask
from replog.paxos.ballot import NodeId
from replog.paxos.cluster_identity import Lineage
from replog.wire.status import RestoredFrom
from tests.polling import DEADLINE_S
from tests.unit.cli.fake_nodes import FakeNode, fake_cluster


def time_only(hung: FakeNode, monkeypatch: pytest.MonkeyPatch) -> None:
    """Apply the survey's short timeout only to ``hung``. The other nodes' threads may be slow on a busy machine."""

    async def ask_patiently(address: str, *question: Any, timeout_s: float, **options: Any) -> Any:
        return await ask(address, *question, timeout_s=timeout_s if address == hung.address else DEADLINE_S, **options)

    monkeypatch.setattr(status_poll, "ask", ask_patiently)


async def test_all_members_are_discovered_from_one_endpoint() -> None:
    """The survey learns the other members from the first node that answers, and queries them too."""
    with fake_cluster(3) as nodes:
        report = await survey([nodes[1].address], timeout_s=5.0)
    assert [(member.node, member.address, member.up) for member in report.members] == [
        (node.name, node.address, True) for node in nodes
    ]
    assert (report.verdict, report.leader, report.cluster_id) == ("healthy", "n1", nodes[0].report().cluster_id)


async def test_a_down_member_is_listed_with_its_name_and_connection_error() -> None:
    """A member that is down is listed with its connection error and the name that the others know."""
    with fake_cluster(3) as nodes:
        nodes[2].mood = "hangs_up"
        report = await survey([nodes[0].address], timeout_s=5.0)
    last = report.members[2]
    assert (last.node, last.up, last.is_voter, last.problem) == ("n3", False, True, "closed the connection")
    assert report.verdict == "degraded"


async def test_two_clusters_with_one_name_are_told_apart() -> None:
    """Two clusters founded under one name share an id. The survey picks the one with more nodes and warns."""
    with fake_cluster(3) as nodes:
        for node in nodes:
            node.lineage = Lineage(founders=(NodeId(1),) if node is nodes[0] else (NodeId(1), NodeId(2), NodeId(3)))
        nodes[1].status = {"role": "leader", "ballot": "18.n2"}
        report = await survey([node.address for node in nodes], timeout_s=5.0)
    assert (report.verdict, report.leader, report.cluster_id) == ("degraded", "n2", nodes[1].report().cluster_id)
    assert f"another cluster answers at {nodes[0].address}" in report.summary


async def test_a_node_without_a_genesis_does_not_mask_a_cluster_mismatch() -> None:
    """A node without a genesis matches every cluster, but must not hide that two other nodes differ."""
    founders = (NodeId(1), NodeId(2), NodeId(3))
    with fake_cluster(3) as nodes:
        for node, genesis in zip(nodes, (b"A", b"", b"B"), strict=True):
            node.lineage = Lineage(genesis, founders)
        report = await survey([node.address for node in nodes], timeout_s=5.0)
    assert "another cluster answers at" in report.summary


@pytest.mark.slow
async def test_a_hung_node_is_not_reported_as_merely_unreachable(monkeypatch: pytest.MonkeyPatch) -> None:
    """Peers briefly still hear a hung node, so the survey polls again before it calls the node merely unreachable."""
    with fake_cluster(3) as nodes:
        nodes[2].mood = "hangs"
        nodes[0].status = {"links": {"n2": "", "n3": ""}}
        asked: list[object] = []

        def miss() -> None:
            asked.append(None)
            nodes[0].status = {"links": {"n2": "", "n3": "" if len(asked) == 1 else "timed out"}}

        nodes[0].on_asked = miss
        time_only(nodes[2], monkeypatch)
        report = await survey([node.address for node in nodes], timeout_s=0.3)
    assert report.summary.startswith("2 of 3 voters up")


@pytest.mark.slow
async def test_a_hung_node_does_not_block_the_report_on_the_others(monkeypatch: pytest.MonkeyPatch) -> None:
    """A hung node does not keep the others from being reported within the deadline."""
    with fake_cluster(3) as nodes:
        nodes[0].mood = "hangs"
        nodes[1].status = {"role": "leader", "ballot": "18.n2"}
        time_only(nodes[0], monkeypatch)
        report = await survey([node.address for node in nodes], timeout_s=0.5)
    assert [member.up for member in report.members] == [False, True, True]
    assert report.leader == "n2"


async def test_a_node_reached_by_two_addresses_is_one_row() -> None:
    """An endpoint that is an alias of a member's address adds no second row."""
    with fake_cluster(3) as nodes:
        other_name = nodes[0].address.replace("127.0.0.1", "localhost")
        report = await survey([other_name, nodes[0].address], timeout_s=5.0)
    assert [member.node for member in report.members] == ["n1", "n2", "n3"]
    assert report.members[0].address == nodes[0].address


async def test_a_member_is_up_if_any_endpoint_reaches_it() -> None:
    """A member is up if any endpoint reaches it. Its advertised address may work only between the nodes."""
    with fake_cluster(1) as (node,):
        node.members = {node.number: "127.0.0.1:1"}
        report = await survey([node.address], timeout_s=5.0)
    assert [(member.node, member.up) for member in report.members] == [("n1", True)]
    assert f"n1 answers at {node.address}, and not at 127.0.0.1:1, where clients are sent" in report.next_steps[-1]


async def test_without_any_answer_the_endpoints_are_reported_unreachable() -> None:
    """The number of voters is unknown, so the summary does not give one."""
    with fake_cluster(2) as nodes:
        addresses = [node.address for node in nodes]
    report = await survey(addresses, timeout_s=5.0)
    assert (report.verdict, report.summary) == ("no_quorum", "no endpoint is reachable")
    assert {member.node for member in report.members} == {"?"}
    assert [member.address for member in report.members] == sorted(addresses)


async def test_an_unknown_endpoint_is_reported_as_wrong_and_not_as_a_member() -> None:
    """An endpoint that belongs to no member is reported as wrong, and is not counted as a member."""
    with fake_cluster(1) as (stranger,):
        wrong = stranger.address
    with fake_cluster(3) as nodes:
        report = await survey([nodes[0].address, wrong], timeout_s=5.0)
    assert report.summary == (
        f"3 of 3 voters up, n1 leads, writes OK, survives 1 failure, {wrong} is not a member's address"
    )
    assert report.next_steps == (
        f"take {wrong} out of the endpoints (--endpoints, REPLOG_ENDPOINTS), or let nodes join there (`replog join`).",
    )


async def test_an_alias_of_a_down_member_is_not_reported_as_wrong() -> None:
    """An alias of a down member's address is not reported as wrong, although that member cannot identify itself."""
    with fake_cluster(3) as nodes:
        endpoints = [node.address.replace("127.0.0.1", "localhost") for node in nodes]
        nodes[2].mood = "hangs_up"
        report = await survey(endpoints, timeout_s=5.0)
    assert [(member.node, member.up) for member in report.members] == [("n1", True), ("n2", True), ("n3", False)]
    assert not [step for step in report.next_steps if "out of the endpoints" in step]


async def test_an_unknown_endpoint_is_not_flagged_while_a_member_is_down() -> None:
    """An unknown endpoint is not reported as wrong while a member is down: it may be its external address."""
    with fake_cluster(1) as (stranger,):
        outside = stranger.address
    with fake_cluster(3) as nodes:
        nodes[2].mood = "hangs_up"
        report = await survey([nodes[0].address, outside], timeout_s=5.0)
    assert "not a member's address" not in report.summary
    assert f"unless n3 is there: take {outside} out of the endpoints" in " ".join(report.next_steps)


@pytest.mark.slow
async def test_the_newest_membership_defines_the_voters() -> None:
    """The newest membership defines the voters. A node that missed the change cannot vote until it learns it (M6)."""
    with fake_cluster(3) as nodes:
        for node in nodes[1:]:
            node.status = {"membership_version": 2, "voters": ["n1", "n2"], "learners": ["n3"]}
        nodes[0].status = {"chosen_through": 100, "applied_through": 100}
        nodes[2].mood = "hangs_up"
        behind = await survey([nodes[0].address], timeout_s=5.0)
        nodes[0].status = nodes[1].status
        report = await survey([nodes[0].address], timeout_s=5.0)
    assert behind.summary.startswith("1 of 2 voters up, 2 needed")
    assert "n1 is too far behind to vote (20 slots)" in behind.summary
    assert report.summary.startswith("2 of 2 voters up")
    assert "learner n3 down" in report.summary


async def test_a_removed_node_is_not_a_voter_and_is_listed_only_while_it_answers() -> None:
    """A removed node is listed, with advice, only while it answers. It is no voter, even if its own log says so."""
    with fake_cluster(4) as nodes:
        for node in nodes[:2]:
            node.members = {one: address for one, address in node.members.items() if one < 3}
            node.status = {"membership_version": 3, "voters": ["n1", "n2"], "next_node": "n5", "removed": ["n3", "n4"]}
        nodes[0].status |= {"may_wipe_removed": True, "links": {"n2": ""}}
        nodes[2].status = {"links": {"n1": "refused"}, "applied_through": 7, "leader": "n9"}
        nodes[3].mood = "hangs_up"
        report = await survey([node.address for node in nodes], timeout_s=5.0)
    assert report.summary == "2 of 2 voters up, n1 leads, writes OK, one more failure stops writes"
    assert (report.verdict, report.next_steps) == ("healthy", ())
    shown = [(member.node, member.problem) for member in report.members]
    assert shown == [("n1", ""), ("n2", ""), ("n3", "removed; may be stopped and wiped")]
    assert membership_line(report.membership) == "members: version 3; removed: n3, n4, not needed any more"


async def test_a_reformatted_node_is_down_while_its_peers_reject_it() -> None:
    """A reformatted node counts as down while its peers reject it, and as up once a peer accepts its incarnation."""
    with fake_cluster(3) as nodes:
        for node in nodes:
            node.status = {
                "incarnation": f"a{node.number}",
                "met": {"n3": "a3"},
                "links": {"n3": "another incarnation"},
            }
        nodes[2].status = {"incarnation": "b3", "links": {"n1": "refused", "n2": "refused"}}
        report = await survey([node.address for node in nodes], timeout_s=5.0)
        assert report.summary == "2 of 3 voters up, n1 leads, writes OK, one more failure stops writes"
        assert (report.members[2].up, report.members[2].problem) == (False, REFORMATTED)
        assert '"replace a dead node"' in " ".join(report.next_steps)
        nodes[1].status |= {"met": {"n3": "b3"}}
        assert (await survey([nodes[0].address], timeout_s=5.0)).members[2].up


async def test_backup_and_archive_progress_is_merged_from_all_nodes() -> None:
    """The report merges backup and archive progress from all nodes, because each may have missed an update."""
    before = RestoredFrom(cluster_id="e4c1" + "0" * 26 + "9a", slot=1_204_311, log_time_ms=1_700_000_000_000)
    with fake_cluster(3) as nodes:
        nodes[0].status = {"archived_through": 7_000, "restored_from": before}
        nodes[1].status = {"backup_time_ms": 1_800_000_000_000, "archived_through": 6_000, "restored_from": before}
        report = await survey([nodes[0].address], timeout_s=5.0)
    assert list(saved_lines(report.saved)) == [
        "saved: backup of 2027-01-15 08:00:00 UTC, log archived through slot 7,000",
        "restored from cluster e4c1..9a as it was at slot 1,204,311, 2023-11-14 22:13:20 UTC",
    ]
    assert list(saved_lines(SavedReport())) == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("says", "shown"),
    [
        ({"is_fetching": True}, "fetching the state: 0 B of about 90 MB"),
        ({"is_fetching": True, "fetched_bytes": 41_000_000}, "fetching the state: 41 MB of about 90 MB"),
    ],
)
async def test_a_learner_fetching_a_snapshot_leaves_the_cluster_healthy(says: dict[str, Any], shown: str) -> None:
    """A learner that is fetching a snapshot applies nothing, and the cluster is still healthy.

    The fetch is shown from its first request on, because the first chunk may take long to arrive.
    """
    with fake_cluster(3) as nodes:
        for node in nodes:
            node.status = {"membership_version": 2, "voters": ["n1", "n2"], "learners": ["n3"], "next_node": "n4"}
            node.status |= {"chosen_through": 90_000, "applied_through": 90_000, "state_bytes": 90_000_000}
        nodes[2].status |= {"applied_through": 0, "role": "learner", "is_voter": False, **says}
        report = await survey([nodes[0].address], timeout_s=5.0)
    assert (report.verdict, state_text(report.members[2], report)) == ("healthy", shown)


async def test_a_member_is_down_if_another_clusters_node_has_its_address() -> None:
    """If another cluster's node has a member's address, the member is down. Only that foreign node is listed."""
    with fake_cluster(3) as nodes, fake_cluster(3) as others:
        for other in others:
            other.cluster = "ff" * 16
        for node in nodes:
            node.members = {**node.members, nodes[2].number: others[0].address}
        report = await survey([nodes[0].address], timeout_s=5.0)
    rows = [(member.node, member.up, member.problem) for member in report.members]
    assert sorted(rows) == [
        ("n1", True, ""),
        ("n1", True, ""),
        ("n2", True, ""),
        ("n3", False, "n1 of another cluster answers at its address"),
    ]
    assert report.summary.startswith("2 of 3 voters up, n1 leads, writes OK, one more failure stops writes")
    assert "another cluster answers at " in report.summary
    assert "n3 (n1 of another cluster answers at its address)" in report.next_steps[0]


async def test_a_member_is_down_if_another_member_answers_at_its_address() -> None:
    """If n2 answers at n3's address, n3 is reported as down."""
    with fake_cluster(3) as nodes:
        for node in nodes:
            node.members = {**node.members, nodes[2].number: nodes[1].address.replace("127.0.0.1", "localhost")}
        report = await survey([nodes[0].address], timeout_s=5.0)
    assert [(member.node, member.up) for member in report.members] == [("n1", True), ("n2", True), ("n3", False)]
    assert report.members[2].problem == "n2 answers at its address"


async def test_the_survey_picks_the_cluster_of_most_answering_nodes() -> None:
    """Most of the answering nodes decide which cluster is meant, even if a wrong endpoint comes first."""
    with fake_cluster(3) as nodes, fake_cluster(1) as (other,):
        other.cluster = "ff" * 16
        report = await survey([other.address, nodes[0].address, nodes[1].address], timeout_s=5.0)
    assert report.cluster_id == nodes[0].report().cluster_id
    assert report.summary.startswith("3 of 3 voters up, n1 leads, writes OK, survives 1 failure, another cluster")


@pytest.mark.slow
async def test_a_lagging_node_is_stuck_only_if_two_polls_show_no_progress() -> None:
    """A lagging node is stuck only if its applied slot is the same in two polls."""
    with fake_cluster(3) as nodes:
        nodes[1].status = {"applied_through": 7}
        nodes[2].status = {"applied_through": 7}
        nodes[2].on_asked = lambda: nodes[2].status.update(applied_through=nodes[2].status["applied_through"] + 1)
        report = await survey([nodes[0].address], timeout_s=5.0)
    assert [member.is_stuck for member in report.members] == [False, True, False]
    assert "n2 is 113 slots behind and not catching up" in report.summary


async def test_a_leader_that_advances_within_one_slot_is_working(monkeypatch: pytest.MonkeyPatch) -> None:
    """All nodes stay in one slot for both polls. Only those whose time slices stand still too are stuck."""
    monkeypatch.setattr(status_poll, "SECOND_LOOK_AFTER_S", 0)
    with fake_cluster(3) as nodes:
        for node in nodes:
            node.status = {"applied_through": 119, "counters": {"apply_yields": 5}}
        counters = nodes[0].status["counters"]
        nodes[0].on_asked = lambda: counters.update(apply_yields=counters["apply_yields"] + 1)
        report = await survey([nodes[0].address], timeout_s=5.0)
    assert [member.is_stuck for member in report.members] == [False, True, True]
    assert "writes OK" in report.summary


async def test_the_verdict_includes_each_nodes_view_of_its_peer_links() -> None:
    """The survey includes each node's view of its peer links in the verdict."""
    with fake_cluster(3) as nodes:
        nodes[0].status = {"links": {"n2": "", "n3": "timed out"}}
        report = await survey([nodes[0].address], timeout_s=5.0)
    assert report.summary.endswith("one more failure stops writes, n1 does not hear n3")


@pytest.mark.parametrize("chosen_through", [0, 5])
async def test_a_member_with_another_cluster_id_is_listed_once_with_the_cause(chosen_through: int) -> None:
    with fake_cluster(3) as nodes:
        nodes[2].cluster, nodes[2].status = "ab" * 16, {"chosen_through": chosen_through}
        report = await survey([nodes[0].address], timeout_s=5.0)
    assert ([member.node for member in report.members], report.verdict) == (["n1", "n2", "n3"], "degraded")
    (step,) = report.next_steps
    assert "n3 was formatted for" in step
    assert (f"--cluster {report.cluster_id}" in step) == (not chosen_through), "a node with data is never formatted"
