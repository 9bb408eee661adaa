"""Writers that outrun the state's disk are slowed evenly, and leadership moves only to a much quicker disk."""

import attrs
import pytest

from replog.node.interface.state_store_jobs import Flush
from tests.simulator.host.storage_io import SimStatePort

from .wide_area import WideArea

KEYS_MAX, KEYS_PER_COMMAND, STEP_S = 400, 2, 0.1
SEEDS = [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 12))]


class SlowDisks(WideArea):
    """A cluster whose flushes take ``full_s[node] * size ** power``, give or take a tenth."""

    def __init__(self, monkeypatch, seed=0, power=1.0, **arguments):
        self.full_s = {}
        perform = SimStatePort.perform

        def timed(port, job):
            host = port._host
            if isinstance(job, Flush):
                took_s = self.full_s.get(host.node, 0.01) * (len(host.store._flushing_data) / KEYS_MAX) ** power
                host.options = attrs.evolve(host.options, flush_s=0.001 + took_s * port._random.uniform(0.9, 1.1))
            perform(port, job)

        monkeypatch.setattr(SimStatePort, "perform", timed)
        super().__init__(seed, unflushed_keys_max=KEYS_MAX, **arguments)

    def measure(self, seconds):
        """Run, and return the leader's commands a second and its longest time without one."""
        applier = self.hosts[self.leader].driver.applier
        first, pause_s, longest_s = applier.counters.commands_applied, 0.0, 0.0
        for _ in range(round(seconds / STEP_S)):
            before = applier.counters.commands_applied
            self.run(STEP_S)
            pause_s = pause_s + STEP_S if applier.counters.commands_applied == before else 0.0
            longest_s = max(longest_s, pause_s)
        return (applier.counters.commands_applied - first) / seconds, longest_s


@pytest.mark.slow
@pytest.mark.parametrize(("full_s", "power"), [(4.0, 1.0), (8.0, 0.0)])
def test_writers_never_stop_and_the_disk_stays_busy(monkeypatch, full_s, power):
    # The pacer waits between slots. The buffer here is tiny, so the slots must shrink with it.
    monkeypatch.setattr("replog.node.clients.submission_queue._ROUND_COST_MIN", 256)
    cluster = SlowDisks(monkeypatch, power=power, voters=1)
    cluster.full_s[1] = full_s
    cluster.start_load(100)
    cluster.run(3 * full_s)
    per_s, pause_s = cluster.measure(3 * full_s)
    assert pause_s < 0.5
    assert per_s > 0.75 * KEYS_MAX / KEYS_PER_COMMAND / full_s
    cluster.full_s.clear()
    cluster.run(full_s + 1)
    assert cluster.measure(2.0)[0] > 80, "the pace outlasts the slow disk"


@pytest.mark.slow
@pytest.mark.parametrize("full_s", [{1: 1e6, 2: 1e6}, {1: 12.0, 2: 12.0}], ids=["hanging", "slow"])
def test_the_only_voter_with_a_quick_disk_takes_over(monkeypatch, full_s):
    cluster = SlowDisks(monkeypatch, power=0.0)
    cluster.start_load(50)
    cluster.run(1.0)
    cluster.full_s = full_s
    cluster.run(12.0, lambda: cluster[3].is_leading)
    assert (cluster[3].is_leading, cluster.elections) == (True, 1)


def test_writers_that_would_not_fill_the_buffer_never_wait(monkeypatch):
    cluster = SlowDisks(monkeypatch, power=0.5, voters=1)
    cluster.full_s[1] = 8.0
    cluster.start_load(15)
    pacer = cluster.hosts[1].driver.jobs.pacer
    cluster.run(30.0, lambda: pacer.has_paced)
    assert not pacer.has_paced
    assert pacer.full_flush_s(cluster.scheduler.now_s) == pytest.approx(8.0, rel=0.15)


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("priorities", [pytest.param({}, marks=pytest.mark.long), {1: 2, 3: 1}])
def test_a_leader_whose_disk_slows_gradually_hands_over_once(monkeypatch, seed, priorities):
    cluster = SlowDisks(monkeypatch, seed, power=0.5, priorities=priorities)
    cluster.start_load(50)
    for second in range(40):
        cluster.full_s[1] = 1 + second / 4
        cluster.run(1.0)
    assert cluster.measure(15.0)[0] > 40
    assert cluster.elections == 1
    if priorities:
        assert cluster.leader == 3
        cluster.full_s.clear()
        cluster.run(30.0, lambda: cluster[1].is_leading)
        assert cluster[1].is_leading


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("priorities", [{}, pytest.param({1: 2, 3: 1}, marks=pytest.mark.long)])
def test_equally_slow_disks_keep_their_leader(monkeypatch, seed, priorities):
    cluster = SlowDisks(monkeypatch, seed, power=(1.0, 0.5, 0.8)[seed % 3], priorities=priorities)
    cluster.full_s = dict.fromkeys((1, 2, 3), 12.0)
    cluster.start_load(100)
    cluster.run(25.0)
    assert cluster.measure(60.0)[1] < 1.0
    assert cluster.elections == 0
