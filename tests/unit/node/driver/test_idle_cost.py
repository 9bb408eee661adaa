"""An idle cluster exchanges only heartbeats, and resumes its other periodic work with the next command."""

from __future__ import annotations

from collections import Counter
from pathlib import Path

import attrs
import pytest
import trio

from replog.apply.deploys.verified_results import Basis
from replog.apply.deploys.versions import CLUSTER_VERSION_11
from replog.node.interface.events import PeerOpened
from replog.paxos.messages import DigestReport, DigestRequest, Heartbeat, HeartbeatReply
from tests.call_counts import count_calls
from tests.unit.node.drivers import Drivers
from tests.unit.node.in_process_cluster import running_cluster


def wait(cluster: Drivers, seconds: float) -> None:
    end_s = cluster.clock.now_s + seconds
    cluster.until(lambda: cluster.clock.now_s >= end_s)


def idle_cluster(code: str) -> Drivers:
    cluster = Drivers(founding_version=CLUSTER_VERSION_11, codes=dict.fromkeys((1, 2, 3), code))
    cluster.leader().submit(b"command")
    wait(cluster, 3.0)
    for node in cluster.nodes:
        node.sent.clear()
    return cluster


@pytest.mark.slow
def test_an_idle_cluster_sends_only_heartbeats() -> None:
    cluster = idle_cluster("code")
    wait(cluster, 1.0)
    sent = Counter(type(message) for node in cluster.nodes for _peer, message in node.sent)
    assert sent == pytest.approx({Heartbeat: 60, HeartbeatReply: 60}, abs=6)


@pytest.mark.slow
def test_verifying_replies_adds_no_turns_or_calls_to_an_idle_cluster() -> None:
    def idle_cost(code: str) -> tuple[int, int]:
        cluster = idle_cluster(code)
        turns = sum(node.driver.turns for node in cluster.nodes)
        calls = count_calls(lambda: wait(cluster, 2.0))
        return sum(node.driver.turns for node in cluster.nodes) - turns, calls

    assert idle_cost("code") == pytest.approx(idle_cost(""), rel=0.05)


def test_a_command_after_a_long_silence_is_certified_by_a_quorum_within_a_heartbeat_interval() -> None:
    cluster = idle_cluster("code")
    leader = cluster.wait_for_leader()
    applier = leader.driver.applier
    leader.submit(b"command")
    cluster.settle()
    slot = applier.applied_through
    assert cluster.until(lambda: applier.code_state.certified_slot >= slot) < 0.15
    assert applier.code_state.basis is Basis.QUORUM


def test_an_idle_leader_asks_a_member_that_reconnects_until_it_answers() -> None:
    cluster = idle_cluster("code")
    leader = cluster.wait_for_leader()
    member = next(node for node in cluster.nodes if node is not leader)
    member.drops = lambda message: isinstance(message, DigestReport)
    leader.driver.put(PeerOpened(member.number, profile=member.driver.upgrades.profile))
    wait(cluster, 1.0)
    assert sum(peer == member.number and isinstance(message, DigestRequest) for peer, message in leader.sent) >= 9


@pytest.mark.slow
@pytest.mark.parametrize("change", ["code", "verify_always"])
def test_an_idle_leader_guards_replies_when_a_member_restarts_with_a_change(change: str) -> None:
    cluster = idle_cluster("code")
    leader = cluster.wait_for_leader()
    member = next(node for node in cluster.nodes if node is not leader)
    if change == "code":
        member.driver.verifier.code = "other"
    else:
        member.driver.verifier._options = attrs.evolve(member.driver.options, verify_always=True)
    leader.driver.put(PeerOpened(member.number, profile=member.driver.upgrades.profile))
    cluster.until(lambda: leader.driver.applier.code_state.is_guarded)


@pytest.mark.slow
def test_the_next_leader_of_an_idle_cluster_certifies_commands() -> None:
    cluster = idle_cluster("code")
    old = cluster.wait_for_leader()
    old.is_partitioned = True
    cluster.until(lambda: not old.is_leading)
    leader = cluster.leader()
    slot = leader.driver.applied_through
    cluster.until(lambda: leader.driver.applier.code_state.certified_slot >= slot)


class TimerWakeups(trio.abc.Instrument):
    """Counts how often each task ends a ``trio.sleep``."""

    def __init__(self) -> None:
        self.counts: Counter[str] = Counter()

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        if any(frame.f_code is trio.sleep_until.__code__ for frame, _line in task.iter_await_frames()):
            self.counts[task.name] += 1


@pytest.mark.slow
async def test_the_background_tasks_of_an_idle_node_wake_up_only_a_few_times_a_second(tmp_path: Path) -> None:
    wakeups, seconds = TimerWakeups(), 2
    async with running_cluster(tmp_path, count=1, node={"storage_check_interval_s": 1.0, "scrub_interval_s": 1.0}):
        trio.lowlevel.add_instrument(wakeups)
        await trio.sleep(seconds)
        trio.lowlevel.remove_instrument(wakeups)
    assert 0 < wakeups.counts.total() <= 7 * seconds, wakeups.counts
