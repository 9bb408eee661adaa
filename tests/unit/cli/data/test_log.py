"""``replog log tail``: which slots it prints, and how it reports compacted ones."""

import json

import pytest

from tests.unit.cli.conftest import Replog
from tests.unit.cli.fake_nodes import fake_cluster


def test_the_last_slots_are_printed_in_ascending_order(replog: Replog) -> None:
    """Without ``--from``, the command prints the last ``-n`` slots in ascending order."""
    with fake_cluster(1) as (node,):
        done = replog("log", "tail", "--endpoints", node.address, "-n", "3")
    assert done.code == 0
    assert [line.split()[0] for line in done.out.splitlines()] == ["118", "119", "120"]


def test_tail_does_not_use_a_new_leaders_stale_commit_index(replog: Replog) -> None:
    """A new leader may not yet know that the last acknowledged slots are chosen, so its first status is too old."""
    with fake_cluster(1) as (node,):
        node.status = {"chosen_through": 118, "applied_through": 118}
        node.on_asked = lambda: node.status.clear() if len(node.questions) > 1 else None
        done = replog("log", "tail", "--endpoints", node.address, "-n", "1")
    assert [line.split()[0] for line in done.out.splitlines()] == ["120"]


def test_tail_without_a_leader_warns_that_slots_may_be_missing(replog: Replog) -> None:
    """Without a leader, the command succeeds but warns that the newest slots may be missing."""
    with fake_cluster(1) as (node,):
        node.status = {"role": "follower", "leader": None}
        done = replog("log", "tail", "--endpoints", node.address, "-n", "1")
    assert done.code == 0
    assert "the newest slots may be missing" in done.err


def test_tail_from_a_slot_prints_one_json_line_per_slot(replog: Replog) -> None:
    """Each slot is one JSON object on one line."""
    with fake_cluster(1) as (node,):
        done = replog("log", "tail", "--endpoints", node.address, "--from", "119", "--json")
    entries = [json.loads(line) for line in done.out.splitlines()]
    assert [(entry["schema"], entry["slot"], entry["kind"]) for entry in entries] == [
        (1, 119, "no-op"),
        (1, 120, "no-op"),
    ]


def test_an_empty_log_prints_nothing(replog: Replog) -> None:
    """A log with no chosen slot prints nothing and exits with 0."""
    with fake_cluster(1) as (node,):
        node.status = {"chosen_through": 0, "applied_through": 0}
        done = replog("log", "tail", "--endpoints", node.address)
    assert (done.code, done.out) == (0, "")


@pytest.mark.slow
def test_the_error_for_a_compacted_slot_names_the_first_available_slot(replog: Replog) -> None:
    """Asking for a compacted slot exits with 4, and the error names the first available slot."""
    with fake_cluster(1) as (node,):
        node.status = {"compacted_through": 100}
        done = replog("log", "tail", "--endpoints", node.address, "--from", "7")
        assert len(replog("log", "tail", "--endpoints", node.address, "-n", "50").out.splitlines()) == 20
    assert done.code == 4
    assert "slot 7 is compacted away on every node; the log begins at slot 101." in done.err


def test_an_unreachable_cluster_exits_with_3_and_gives_advice(replog: Replog) -> None:
    """If no node is reachable, the command exits with 3 and advises checking the endpoints."""
    with fake_cluster(1) as (node,):
        address = node.address
    done = replog("log", "tail", "--endpoints", address)
    assert done.code == 3
    assert "next:  check the endpoints" in done.err


def test_from_slot_zero_is_a_usage_error(replog: Replog) -> None:
    """Slots count from 1."""
    assert replog("log", "tail", "--from", "0").code == 2
