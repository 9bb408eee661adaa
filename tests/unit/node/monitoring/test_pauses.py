"""A node names a pause of its process in its log and in its status."""

import gc
from pathlib import Path
from unittest.mock import Mock

import pytest
import trio

from replog.node.monitoring.event_loop_stalls import STALL_SHOWN_S, EventLoopStalls
from tests.polling import eventually
from tests.unit.node.in_process_cluster import running_cluster


@pytest.mark.parametrize("is_inside_turn", [False, True])
@pytest.mark.parametrize("is_collecting", [False, True])
def test_only_a_collection_during_the_stall_is_blamed(is_inside_turn: bool, is_collecting: bool) -> None:
    stalls = EventLoopStalls(log := Mock(), 0.3)
    gc.collect()
    stalls.before_turn(1.0, 1.05)
    assert not stalls.warning(1.05)
    if is_collecting:
        gc.collect()
    if is_inside_turn:
        stalls.on_turn(1.0, 1.05, 7)
    else:
        stalls.before_turn(1.05, 2.05)
    (event,) = log.warning.call_args_list
    assert (*event.args, event.kwargs["seconds"]) == ("turn_took_long" if is_inside_turn else "process_paused", 1.0)
    assert ("gc.freeze" in event.kwargs["advice"]) is is_collecting
    assert event.kwargs["advice"] in stalls.warning(3.0)
    assert not stalls.warning(3.0 + STALL_SHOWN_S)


def test_a_harmless_pause_is_not_in_the_status_and_hides_no_harmful_one() -> None:
    stalls = EventLoopStalls(log := Mock(), 0.3)
    stalls.before_turn(0.0, 0.25)
    assert not stalls.warning(1.0)
    for due_s in range(1, 9):
        stalls.before_turn(due_s, due_s + 0.5)
    assert [event.kwargs["seconds"] for event in log.warning.call_args_list] == [0.25, 0.5]


@pytest.mark.slow
async def test_a_paused_node_says_so(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as cluster:
        node = (await cluster.leader()).node
        trio.lowlevel.current_clock().jump(node.config.paxos.election_timeout_s + 1.0)  # type: ignore[attr-defined]
        await eventually(lambda: node.log.counts["process_paused"] > 0)
        assert "it was paused for" in str(node.status().warnings)


@pytest.mark.slow
async def test_nodes_that_paused_together_say_that_the_timeout_has_grown(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as cluster:
        node = (await cluster.leader()).node
        replica, configured_s = node.driver.replica, node.config.paxos.election_timeout_s
        peers = replica.peers.values()
        await eventually(lambda: all(peer.reply and not peer.reply.is_lagging for peer in peers))
        assert "has grown" not in str(node.status().warnings)
        trio.lowlevel.current_clock().jump(configured_s + 1.5)
        await eventually(lambda: node.log.counts["election_timeout_grew"] > 0)
        assert f"has grown to {configured_s + 2.7:g} s" in str(node.status().warnings)
        assert node.status().election_timeout_ms == round(1000 * configured_s)
