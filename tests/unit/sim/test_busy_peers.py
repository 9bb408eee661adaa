"""The status and the leader's priorities tell a busy peer from a dead one. Times are simulated."""

from types import SimpleNamespace

import pytest

from replog.node.monitoring.metrics import METRICS

from .busy_cluster import WORK, BusyCluster

pytestmark = pytest.mark.slow
each_seed = pytest.mark.parametrize("seed", range(3))


def test_a_reply_leaves_after_the_work_of_its_command():
    cluster = BusyCluster(voters=1)
    cluster.hosts[1].options.work_s = 0.2
    assert 0.2 < cluster.call() < 0.3


@pytest.mark.parametrize("kind", WORK)
def test_busy_peers_count_as_connected(kind):
    cluster = BusyCluster()
    cluster.pause(0.9, *cluster.hosts)
    cluster.start_load(1)
    cluster.work(kind, 0.9, 0.9)
    for _ in range(200):
        cluster.run(0.1)
        for status in (cluster[node].status() for node in cluster.hosts):
            assert all(peer.is_heard and peer.is_reached for peer in status.peers.values())
            assert status.unreached_leader is None


@pytest.mark.parametrize("own_pause_s", [0.0, 0.45])
def test_a_frozen_peer_counts_as_disconnected_after_the_timeout_in_force(own_pause_s):
    cluster = BusyCluster()
    cluster.pause(1.6, *cluster.hosts)
    cluster.hosts[3].pause()
    for waited_s in (0.5 * step for step in range(1, 9)):
        cluster.freeze(own_pause_s, 1, 2)
        cluster.run(0.5)
        peer = cluster[1].status().peers[3]
        assert peer.is_heard == peer.is_reached == (waited_s < 3) or 3 <= waited_s < 4


@each_seed
@pytest.mark.parametrize("kind", WORK)
def test_a_preferred_node_regains_the_lead_beside_slow_work(kind, seed):
    cluster = BusyCluster(seed, priorities={3: 1})
    cluster.freeze(0.9, *cluster.hosts)
    cluster.run(1.2)
    cluster.start_load(1)
    cluster.work(kind, 0.3, 1.0)
    assert cluster.run(90.0, lambda: cluster[3].is_leading) < 45


def test_the_gauge_shows_the_election_timeout_in_force():
    cluster = BusyCluster()
    (gauge,) = (metric for metric in METRICS if metric.name == "replog_election_timeout_seconds")
    scrape = SimpleNamespace(driver=cluster.hosts[2].driver)
    assert gauge.read(scrape) == 0.3
    cluster.pause(0.9, *cluster.hosts)
    timeout_s = gauge.read(scrape)
    assert 1.8 < timeout_s < 2.2  # it grows by twice the pause
    cluster.hosts[leader := cluster.leader].pause()
    assert cluster.time_to_replace(leader) == pytest.approx(timeout_s, abs=0.3)
