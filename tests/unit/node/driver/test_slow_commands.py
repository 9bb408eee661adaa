"""How many slow commands a node runs between two checks of its clock."""

from collections import Counter
from functools import partial

import pytest

from replog.apply.execution import time_slice
from replog.node.interface.events import StopApplying
from replog.paxos.options import PaxosOptions
from tests.unit.node import drivers
from tests.unit.node.drivers import Drivers
from tests.unit.node.machines import Ledger


def test_after_a_pause_cheap_commands_do_not_let_slow_ones_share_a_turn(monkeypatch):
    per_turn, apply = Counter(), Ledger.apply

    def apply_slowly(self, state, command):
        if command.payload == b"slow":
            cluster.clock.now_s += 1.0
            per_turn[leader.driver.turns] += 1
        return apply(self, state, command)

    def most_in_one_turn(cheap_count):
        per_turn.clear()
        leader.submit(*[b"cheap"] * cheap_count)
        cluster.settle()
        leader.submit(*[b"slow"] * 4)
        cluster.until(lambda: per_turn.total() == 4 and leader.driver.replica.is_idle_leader)
        return max(per_turn.values())

    monkeypatch.setattr(Ledger, "apply", apply_slowly)
    monkeypatch.setattr(time_slice, "SINGLE_STEPS", 100)
    cluster = Drivers(1)
    leader = cluster.leader()
    assert [most_in_one_turn(count) for count in (30, 30, 80, 200)] == [4, 1, 1, 4]


def slow_leader(monkeypatch, command_s, is_deterministic=True):
    """Return a cluster, its only node, and a list that receives the heartbeat round of each command."""
    rounds, apply = [], Ledger.apply

    def apply_slowly(self, state, command):
        cluster.clock.now_s += command_s
        rounds.append(leader.driver.replica._election.round)
        return apply(self, state, command)

    monkeypatch.setattr(Ledger, "apply", apply_slowly)
    if is_deterministic:
        monkeypatch.setattr(Ledger, "_replog_is_deterministic", True, raising=False)
    cluster = Drivers(1)
    leader = cluster.leader()
    leader.driver.applier.expect_slow_work()
    return cluster, leader, rounds


@pytest.mark.parametrize("command_s", [0.15, 0.33, 1.0])
@pytest.mark.parametrize("per_slot", [1, 2, 6])
@pytest.mark.parametrize("is_deterministic", [False, True])
def test_a_heartbeat_round_ends_between_two_slow_commands(monkeypatch, command_s, per_slot, is_deterministic):
    cluster, leader, rounds = slow_leader(monkeypatch, command_s, is_deterministic)
    for _ in range(6 // per_slot):
        leader.submit(*[b"slow"] * per_slot)
        cluster.settle()
        cluster.clock.now_s += 0.002
    cluster.until(lambda: len(rounds) == 6)
    assert len(set(rounds)) == 6


def test_a_stopping_node_finishes_its_slot_without_resting(monkeypatch):
    cluster, leader, rounds = slow_leader(monkeypatch, 1.0)
    leader.submit(*[b"slow"] * 4)
    cluster.until(lambda: rounds)
    assert len(rounds) == 1
    leader.driver.put(StopApplying())
    cluster.settle()
    assert (len(rounds), leader.driver.applier.is_inside_slot) == (4, False)


def test_a_node_that_pauses_before_every_turn_still_applies(monkeypatch):
    cluster, leader, rounds = slow_leader(monkeypatch, 0.1)
    leader.submit(*[b"slow"] * 4)
    for _ in range(12):
        cluster.clock.now_s += 0.5
        leader.turn()
    assert len(rounds) == 4


def test_a_flush_that_waits_for_the_slot_does_not_spin_after_a_pause(monkeypatch):
    cluster, leader, _ = slow_leader(monkeypatch, 1.0)
    leader.submit(*[b"slow"] * 20)
    cluster.settle()
    leader.driver.jobs.flush_soon()
    leader.turn()
    assert leader.driver.applier.is_inside_slot
    assert leader.driver.deadline_s > cluster.clock.now_s


@pytest.mark.parametrize(("interval_s", "turn_s_max"), [(0.01, 0.02), (0.1, 0.15)])
def test_a_full_turn_of_quick_commands_is_no_pause_even_if_it_outlasts_a_heartbeat(monkeypatch, interval_s, turn_s_max):
    monkeypatch.setattr(drivers, "PaxosOptions", partial(PaxosOptions, heartbeat_interval_s=interval_s))
    applied, apply = [], Ledger.apply

    def apply_quickly(self, state, command):
        cluster.clock.now_s += turn_s_max / 20
        applied.append(command)
        return apply(self, state, command)

    monkeypatch.setattr(Ledger, "apply", apply_quickly)
    cluster = Drivers(1, turn_s_max=turn_s_max)
    cluster.leader().submit(*[b"quick"] * 100)
    assert cluster.until(lambda: len(applied) == 100) == pytest.approx(5 * turn_s_max)
