"""The text and JSON output of ``replog status``."""

import pytest

from tests.unit.cli.conftest import Replog
from tests.unit.cli.fake_nodes import fake_cluster


def test_status_json_has_the_verdict_leader_and_node_positions(replog: Replog) -> None:
    """The JSON output has the verdict, the leader and each node's position under the documented keys."""
    with fake_cluster(3) as nodes:
        done = replog("status", "--endpoints", nodes[2].address, "--json")
    fields = done.fields
    assert done.code == 0
    assert (fields["schema"], fields["verdict"], fields["leader"]) == (1, "healthy", "n1")
    first = fields["members"][0]
    assert fields["cluster_id"] == first["cluster_id"]
    wanted = {"node", "address", "up", "role", "ballot", "chosen_through", "applied_through", "digest", "lag_slots"}
    assert wanted <= set(first)
    assert (first["node"], first["role"], first["chosen_through"]) == ("n1", "leader", 120)


def test_a_degraded_cluster_shows_the_next_step_and_exits_with_0(replog: Replog) -> None:
    """The output has the verdict, one row per node, then the next step. Writes work, so the exit code is 0."""
    with fake_cluster(3) as nodes:
        nodes[2].mood = "hangs_up"
        done = replog("status", "--endpoints", nodes[0].address)
    lines = done.out.splitlines()
    assert done.code == 0
    assert "DEGRADED: 2 of 3 voters up, n1 leads, writes OK" in lines[0]
    assert [line.split()[0] for line in lines[2:5]] == ["n1", "n2", "n3"]
    assert lines[5].startswith("next: check n3 (closed the connection)")


@pytest.mark.slow
def test_an_unavailable_cluster_exits_with_3(replog: Replog) -> None:
    """The exit code is 3 both when there is no quorum and when no node is reachable."""
    with fake_cluster(3) as nodes:
        addresses = ",".join(node.address for node in nodes)
        nodes[1].mood = nodes[2].mood = "hangs_up"
        assert replog("status", "--endpoints", addresses).code == 3
    done = replog("status", "--endpoints", addresses)
    assert done.code == 3
    assert "UNREACHABLE: no endpoint is reachable" in done.out


def test_the_endpoints_come_from_the_environment_too(replog: Replog, monkeypatch: pytest.MonkeyPatch) -> None:
    """``REPLOG_ENDPOINTS`` supplies the endpoints when ``--endpoints`` is not given."""
    with fake_cluster(1) as (node,):
        monkeypatch.setenv("REPLOG_ENDPOINTS", node.address)
        assert replog("status", "--json").fields["members"][0]["address"] == node.address
