"""Which voter leads when some are behind with applying, on a cluster of drivers with a manual clock."""

from functools import partial

import pytest

from replog.node.interface.events import LogFull
from replog.paxos.messages import HeartbeatReply
from replog.paxos.options import PaxosOptions
from tests.unit.node import drivers
from tests.unit.node.machines import Ledger

from .test_priority import WAIT_S, Prioritized

STALL_S = PaxosOptions().apply_stall_rounds * PaxosOptions().heartbeat_interval_s


def started(*priorities):
    """Return a cluster, its leader, and the followers. The last follower wins a tie."""
    cluster = Prioritized(*priorities or (0, 0, 0))
    leader = cluster.leader()
    cluster.wait(0.3)
    return cluster, leader, *(node for node in cluster.nodes if node is not leader)


def hold(*nodes):
    """Let the nodes work on their next slot without finishing it."""
    for node in nodes:
        queue = node.driver.apply_queue
        node.driver.applier.run = lambda _is_over: None
        queue.apply = lambda queue=queue: type(queue).apply(queue) and False  # so that the manual clock can advance


def release(node):
    del node.driver.applier.run, node.driver.apply_queue.apply


def fall_behind(cluster, leader, *nodes, seconds=1.0):
    hold(*nodes)
    leader.submit(b"a")
    cluster.wait(seconds)


def reports(node):
    return [message.is_lagging for _, message in node.sent if isinstance(message, HeartbeatReply)]


def successor(cluster, leader, how):
    if how == "killed":
        cluster.stop(leader.number)
    elif how == "cut off":
        leader.is_partitioned = True
    elif how == "unfit":
        leader.driver.put(LogFull(True))
    else:
        assert leader.driver.replica.transfer_leadership(None) is None
    others = [node for node in cluster.nodes if node is not leader]
    cluster.until(lambda: any(node.is_leading for node in others))
    return next(node for node in others if node.is_leading)


each_ending = pytest.mark.parametrize("how", ["killed", "cut off", "unfit", "stopping"])


@each_ending
def test_a_current_voter_takes_over_although_the_laggard_has_the_higher_priority(how):
    cluster, leader, current, slow = started(0, 0, 1)
    fall_behind(cluster, leader, slow)
    assert successor(cluster, leader, how) is current


@pytest.mark.slow
@pytest.mark.parametrize("shift_ms", range(0, 100, 10))
def test_a_laggard_whose_timeout_expires_first_still_waits(shift_ms):
    cluster, leader, current, slow = started()
    slow.driver.replica._election.round_at_s = current.driver.replica._election.round_at_s + 0.01
    fall_behind(cluster, leader, slow)
    at_s = cluster.clock.now_s + shift_ms / 1000
    cluster.until(lambda: cluster.clock.now_s >= at_s)
    assert successor(cluster, leader, "cut off") is current


@pytest.mark.slow
@each_ending
def test_among_laggards_the_one_that_has_applied_most_takes_over(how):
    cluster, leader, slow, slower = started()
    fall_behind(cluster, leader, slower, seconds=0.3)
    fall_behind(cluster, leader, slow)
    assert successor(cluster, leader, how) is slow


@pytest.mark.parametrize("how", ["killed", "stopping"])
def test_priority_decides_among_current_voters_at_different_positions(how):
    cluster, leader, preferred, other = started()
    preferred.driver.replica._election.priority = 1
    fall_behind(cluster, leader, preferred, seconds=0.3)
    assert preferred.driver.applied_through < other.driver.applied_through
    assert successor(cluster, leader, how) is preferred


@pytest.mark.slow
@each_ending
def test_a_laggard_takes_over_if_the_current_voter_is_unfit(how):
    cluster, leader, slow, full = started()
    full.driver.put(LogFull(True))
    fall_behind(cluster, leader, slow)
    assert successor(cluster, leader, how) is slow


def test_a_node_lags_from_its_start_until_it_has_caught_up_with_a_leader():
    cluster, _, _, node = started()
    cluster.stop(node.number)
    node = cluster.start(node.number, Ledger())
    node.is_partitioned = True
    cluster.wait(0.3)
    node.is_partitioned = False
    cluster.wait(0.5)
    assert (reports(node)[0], reports(node)[-1]) == (True, False)


def test_a_transfer_to_a_laggard_is_refused_until_it_has_caught_up():
    cluster, leader, _, slow = started()
    fall_behind(cluster, leader, slow)
    assert leader.driver.replica.transfer_leadership(slow.number).may_pass
    release(slow)
    cluster.until(lambda: leader.driver.replica.transfer_leadership(slow.number) is None)
    cluster.until(lambda: slow.is_leading)


def test_a_transfer_succeeds_if_the_target_lags_no_more_than_the_leader():
    cluster, leader, _, target = started()
    fall_behind(cluster, leader, *cluster.nodes)
    assert reports(target)[-1]
    assert leader.driver.replica.transfer_leadership(target.number) is None


@pytest.mark.slow
def test_a_leader_in_a_long_slot_stalls_only_after_a_fit_voter_has_finished_it():
    cluster, leader, full, quick = started()
    full.driver.put(LogFull(True))
    fall_behind(cluster, leader, leader, quick, seconds=1.5 * STALL_S)
    assert (cluster.transfers, leader.driver.replica.problem) == (0, "")
    release(quick)
    cluster.wait(0.5 * STALL_S)  # equal nodes finish at slightly different times
    assert cluster.transfers == 0
    cluster.until(lambda: quick.is_leading)


def test_a_leader_with_a_wrong_clock_hands_over_as_soon_as_a_successor_has_caught_up():
    cluster, leader, first, second = started()
    fall_behind(cluster, leader, first, second)
    leader.turn = lambda: leader.driver.turn(cluster.clock.now_s, int(cluster.clock.now_s * 1000) + 60_000)
    cluster.until(lambda: leader.driver.replica.status().is_clock_astray)
    cluster.wait(0.2)
    assert cluster.transfers == 0
    release(first)
    cluster.wait(0.5)
    assert first.is_leading


@pytest.mark.slow
@each_ending
def test_the_only_current_follower_among_five_voters_takes_over(how):
    cluster, leader, current, *slow = started(0, 0, 0, 0, 0)
    fall_behind(cluster, leader, *slow)
    assert successor(cluster, leader, how) is current


@pytest.mark.slow
def test_a_leader_stalls_once_it_stops_advancing_within_its_slot():
    cluster, leader, *_ = started()
    fall_behind(cluster, leader, *cluster.nodes)
    leader.driver.apply_queue.apply = lambda: False
    cluster.until(lambda: cluster.transfers)


@pytest.mark.slow
def test_a_follower_that_keeps_up_does_not_lag_with_a_long_heartbeat_interval(monkeypatch):
    monkeypatch.setattr(drivers, "PaxosOptions", partial(PaxosOptions, heartbeat_interval_s=0.6))
    cluster, leader, _, node = started()
    cluster.wait(2)
    node.sent.clear()
    for _ in range(10):  # the node always has a slot to apply, but never an old one
        fall_behind(cluster, leader, node, seconds=0.3)
        release(node)
        node.turn()
    assert set(reports(node)) == {False}


@pytest.mark.slow
def test_waiting_for_a_preferred_laggard_does_not_lengthen_the_next_wait():
    cluster, leader, _, preferred = started(0, 0, 1)
    leader.driver.replica._election.is_behind = lambda _node: True
    cluster.wait(1.2 * WAIT_S)
    assert cluster.transfers == 0
    del leader.driver.replica._election.is_behind
    cluster.wait(1.2 * WAIT_S)
    assert preferred.is_leading


def laggard_in_office(how):
    """Return a cluster, the laggard that took over while the current voter was unfit, and that voter."""
    cluster, leader, slow, current = started()
    current.driver.put(LogFull(True))
    fall_behind(cluster, leader, slow)
    assert successor(cluster, leader, how) is slow
    return cluster, slow, current


def test_an_elected_laggard_hands_over_once_a_voter_could_reply():
    cluster, slow, current = laggard_in_office("killed")
    current.driver.put(LogFull(False))
    cluster.wait(0.5)
    assert (slow.is_leading, current.is_leading) == (False, True)


def test_a_laggard_that_was_asked_to_lead_does_not_hand_over():
    cluster, slow, current = laggard_in_office("stopping")
    current.driver.put(LogFull(False))
    cluster.wait(1.0)
    assert slow.is_leading


def test_an_elected_laggard_stays_once_it_has_caught_up():
    cluster, slow, current = laggard_in_office("killed")
    release(slow)
    cluster.wait(0.3)
    current.driver.put(LogFull(False))
    fall_behind(cluster, slow, slow)
    assert slow.is_leading


def test_an_elected_laggard_does_not_hand_over_to_another_laggard():
    cluster, leader, *followers = started()
    fall_behind(cluster, leader, *followers)
    elected = successor(cluster, leader, "killed")
    cluster.wait(0.5)
    assert elected.is_leading
