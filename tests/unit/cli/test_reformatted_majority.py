"""What ``replog status`` reports when a majority of the directories was formatted again."""

from replog.cli.cluster.status import exit_code
from replog.client.admin.status_poll import survey
from replog.paxos.cluster_identity import Lineage

from .fake_nodes import fake_cluster

OLD = {"n1": "a1", "n2": "a2", "n3": "a3"}
NEW = {"n1": "b1", "n2": "b2", "n3": "b3"}


async def test_the_advice_keeps_the_node_with_data_if_a_majority_is_reformatted() -> None:
    with fake_cluster(3) as nodes:
        nodes[0].status = {"incarnation": "a1", "met": OLD, "chosen_through": 9}
        for node in nodes[1:]:
            node.status = {"incarnation": NEW[node.name], "met": NEW, "chosen_through": 0}
        report = await survey([node.address for node in nodes], timeout_s=30.0)
    advice = " ".join(report.next_steps)
    assert [member.is_reformatted for member in report.members] == [False, True, True]
    assert exit_code(report)
    assert "keep the data directory of n1" in advice
    assert "replog recover survey" in advice
    assert "replace" not in advice


async def test_two_different_log_histories_give_the_contradicted_verdict() -> None:
    with fake_cluster(3) as nodes:
        nodes[0].status, nodes[0].lineage = {"incarnation": "a1", "met": OLD}, Lineage(b"old")
        for node in nodes[1:]:
            node.status = {
                "incarnation": NEW[node.name],
                "leader": "n2",
                "role": "leader" if node is nodes[1] else "follower",
            }
            node.lineage = Lineage(b"new")
        report = await survey([node.address for node in nodes], timeout_s=30.0)
    assert report.verdict == "contradicted"
    assert exit_code(report)
    assert "n1 may hold the only copy" in " ".join(report.next_steps)
