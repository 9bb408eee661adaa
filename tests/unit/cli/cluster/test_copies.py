"""A command that is given a copy of a node lists the original cluster's members, but reads nothing from them."""

import gzip
import json
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from tests.unit.cli.conftest import Replog
from tests.unit.cli.fake_nodes import FakeNode, fake_cluster

pytestmark = pytest.mark.slow


@pytest.fixture
def nodes() -> Iterator[Sequence[FakeNode]]:
    """Run n1 and n2 at slot 120, and a node n3 at slot 80 that they have not accepted."""
    with fake_cluster(3) as nodes:
        nodes[2].status = {"may_be_copy": True, "leader": "", "chosen_through": 80, "applied_through": 80}
        yield nodes


def test_status_names_the_members_and_says_that_the_node_may_be_a_copy(
    replog: Replog, nodes: Sequence[FakeNode]
) -> None:
    done = replog("status", "--json", "--endpoints", nodes[2].address)
    rows = [(row["node"], row["address"], row["up"]) for row in done.fields["members"]]
    assert rows == [(node.name, node.address, node is nodes[2]) for node in nodes]
    assert (done.code, done.fields["verdict"], done.fields["leader"]) == (3, "refused", None)
    assert "no peer has accepted n3" in done.fields["next_steps"][0]
    assert nodes[0].questions == nodes[1].questions == []


@pytest.mark.parametrize("command", ["status", "upgrade status"])
def test_the_advice_says_why_the_node_is_cut_off(replog: Replog, nodes: Sequence[FakeNode], command: str) -> None:
    nodes[2].status |= {"links": {"n1": "unreachable", "n2": "certificate expired"}}
    steps = replog(*command.split(), "--json", "--endpoints", nodes[2].address).fields["next_steps"]
    assert "no peer has accepted n3 since its start (unreachable)" in steps[0]
    assert "no peer has accepted n3 since its start (certificate expired)" in steps[1]


def test_a_member_that_refuses_the_client_gives_its_own_reason(replog: Replog, nodes: Sequence[FakeNode]) -> None:
    nodes[0].mood = nodes[1].mood = "refuses"
    done = replog("status", "--json", "--endpoints", nodes[2].address)
    assert "too many connections" in done.fields["next_steps"][0]


def test_log_tail_ends_at_the_copys_last_slot(replog: Replog, nodes: Sequence[FakeNode]) -> None:
    nodes[2].members = {nodes[2].number: nodes[2].address}  # its handshake names no peer
    nodes[2].status |= {"members": {node.name: node.address for node in nodes}, "voters": ["n1", "n2", "n3"]}
    done = replog("log", "tail", "--json", "--lines", "1", "--endpoints", nodes[2].address)
    assert (done.code, json.loads(done.out)["slot"]) == (0, 80)
    assert nodes[0].questions == nodes[1].questions == []


def test_a_debug_bundle_has_only_the_copy(replog: Replog, nodes: Sequence[FakeNode], tmp_path: Path) -> None:
    assert replog("debug", "bundle", tmp_path / "bundle", "--endpoints", nodes[2].address).code == 0
    assert list(json.loads(gzip.decompress((tmp_path / "bundle").read_bytes()))["nodes"]) == ["n3"]
    assert nodes[0].questions == nodes[1].questions == []


def test_naming_another_member_shows_the_whole_cluster(replog: Replog, nodes: Sequence[FakeNode]) -> None:
    done = replog("status", "--json", "--endpoints", f"{nodes[2].address},{nodes[1].address}")
    assert (done.code, [row["up"] for row in done.fields["members"]]) == (0, [True] * 3)


def test_a_lone_survivor_reports_its_stopped_peers_as_down(replog: Replog, nodes: Sequence[FakeNode]) -> None:
    nodes[0].mood = nodes[1].mood = "hangs_up"
    done = replog("status", "--json", "--endpoints", nodes[2].address)
    assert (done.fields["verdict"], len(done.fields["members"])) == ("no_quorum", 3)
    assert "copy" not in done.out


def test_a_member_with_another_cluster_id_is_explained(replog: Replog, nodes: Sequence[FakeNode]) -> None:
    nodes[0].mood = "hangs_up"
    nodes[1].cluster = "ab" * 16
    nodes[1].status = {"chosen_through": 0}
    done = replog("status", "--json", "--endpoints", nodes[2].address)
    assert "repeat its `replog init`" in done.fields["next_steps"][0]


def test_a_sole_node_is_healthy_under_another_name(replog: Replog) -> None:
    with fake_cluster(1) as (node,):
        node.status = {"may_be_copy": True}
        done = replog("status", "--json", "--endpoints", node.address.replace("127.0.0.1", "localhost"))
    assert (done.fields["verdict"], len(done.fields["members"])) == ("healthy", 1)
    assert "copy" not in done.out
