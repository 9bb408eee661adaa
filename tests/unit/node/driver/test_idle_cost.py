"""An idle cluster exchanges only heartbeats, and resumes its other periodic work with the next command."""

from collections import Counter
from pathlib import Path

import pytest
import trio

from replog.paxos.messages import Heartbeat, HeartbeatReply
from tests.unit.node.drivers import Drivers
from tests.unit.node.in_process_cluster import running_cluster


def wait(cluster: Drivers, seconds: float) -> None:
    end_s = cluster.clock.now_s + seconds
    cluster.until(lambda: cluster.clock.now_s >= end_s)


def idle_cluster() -> Drivers:
    cluster = Drivers()
    cluster.leader().submit(b"command")
    wait(cluster, 3.0)
    for node in cluster.nodes:
        node.sent.clear()
    return cluster


@pytest.mark.slow
def test_an_idle_cluster_sends_only_heartbeats() -> None:
    cluster = idle_cluster()
    wait(cluster, 1.0)
    sent = Counter(type(message) for node in cluster.nodes for _peer, message in node.sent)
    assert sent == pytest.approx({Heartbeat: 60, HeartbeatReply: 60}, abs=6)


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
