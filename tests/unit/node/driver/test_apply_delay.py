"""A follower without waiting clients applies slots in batches, until a client starts to wait."""

import math
from typing import Any

import pytest

from replog.node.driver.apply_queue import GATHERED_BYTES_MAX, SHORT_TURN_S
from replog.node.interface.events import ClientClosed, ClientMessages, PeerClosed, StopApplying
from replog.node.settings import NodeOptions
from replog.state_machine import Command, State
from replog.wire.client_messages import Query, QueryAnswers
from tests.unit.node.drivers import Clock, Drivers
from tests.unit.node.machines import Ledger

GATHER_S = NodeOptions().gather_s


class TimedLedger(Ledger):
    """A ledger whose commands each advance the clock by ``takes_s``."""

    _replog_is_deterministic = True  # so that every node runs the chosen slots, as for the shop
    takes_s = 0.0

    def __init__(self, clock: Clock) -> None:
        super().__init__()
        self._clock = clock

    def apply(self, state: State, command: Command) -> bytes:
        self._clock.now_s += self.takes_s
        return super().apply(state, command)


class Stream:
    """A cluster that commits six commands in sequence at one instant, with a follower that has no client."""

    def __init__(self, payload: bytes = b"x", **node: Any) -> None:
        self.cluster = Drivers(machine=TimedLedger, thrift_s=0.0, **node)
        self.leader = self.cluster.leader()
        self.follower = next(one for one in self.cluster.nodes if one is not self.leader)
        self.driver = self.follower.driver
        self.driver.put(ClientClosed(self.follower.link.number))
        for _ in range(6):
            self.leader.submit(payload)
            self.cluster.settle()

    @property
    def gathered(self) -> int:
        return self.driver.replica.chosen_through - self.driver.applied_through


@pytest.mark.parametrize(("gather_s", "within_s"), [(GATHER_S, 1.51 * GATHER_S), (1000.0, 0.1)])
def test_deferred_slots_are_applied_within_a_heartbeat_interval(gather_s: float, within_s: float) -> None:
    """A follower applies the deferred slots within a heartbeat interval, even if ``gather_s`` is much longer."""
    stream = Stream(gather_s=gather_s)
    assert stream.gathered >= 5
    due_s = stream.driver.apply_queue.deadline_s
    assert stream.driver.deadline_s <= due_s <= stream.cluster.clock.now_s + within_s
    stream.cluster.clock.now_s = due_s
    stream.follower.turn()
    assert (stream.gathered, stream.driver.apply_queue.deadline_s) == (0, math.inf)


def test_a_zero_apply_delay_applies_each_slot_immediately() -> None:
    """With ``gather_s=0``, each slot is applied in the driver iteration that releases it."""
    assert Stream(gather_s=0.0).gathered == 0


def test_large_slots_are_not_deferred() -> None:
    """Deferring large slots would cost memory and gain nothing."""
    assert Stream(b"x" * GATHERED_BYTES_MAX).gathered == 0


def test_a_new_clients_stale_read_sees_the_deferred_slots() -> None:
    """If commands are fast, a new client's first stale read already sees all deferred slots."""
    stream = Stream()
    link = stream.follower.connect_client("")
    stream.driver.put(ClientMessages(link.number, [Query(1, True, [b""])]))
    stream.follower.turn()
    (answers,) = [message for message in link.received if isinstance(message, QueryAnswers)]
    assert answers.applied_through == stream.driver.replica.chosen_through


@pytest.mark.parametrize("takes_s", [0.0, 1.1 * SHORT_TURN_S])
def test_a_clean_stop_applies_and_flushes_all_deferred_slots(monkeypatch: pytest.MonkeyPatch, takes_s: float) -> None:
    """A clean stop applies and flushes all deferred slots, even if that takes several driver iterations.

    Slots that are chosen after the stop request are not applied, because a busy node would otherwise never stop.
    """
    stream = Stream(flush_interval_s=5.0)
    monkeypatch.setattr(TimedLedger, "takes_s", takes_s)
    chosen_through = stream.driver.replica.chosen_through
    stream.driver.put(StopApplying())
    stream.leader.submit(b"x")
    stream.cluster.settle()
    assert stream.follower.store.durable_through == chosen_through < stream.driver.replica.chosen_through


def test_a_follower_that_loses_its_leader_applies_deferred_slots_at_once() -> None:
    """A follower that loses its leader applies the deferred slots at once, because it may become the next leader."""
    stream = Stream()
    stream.driver.put(PeerClosed(stream.leader.number))
    stream.follower.turn()
    assert stream.gathered == 0


def test_a_driver_iteration_ends_after_one_slow_deferred_command(monkeypatch: pytest.MonkeyPatch) -> None:
    """A driver iteration ends after one slow command, and the next iteration is due immediately."""
    stream = Stream()
    monkeypatch.setattr(TimedLedger, "takes_s", 1.1 * SHORT_TURN_S)
    before = stream.gathered
    stream.cluster.clock.now_s += GATHER_S
    stream.follower.turn()
    assert stream.gathered >= before - 2  # the first may be the session's opening
    while stream.driver.is_due:
        stream.follower.turn()
    assert stream.gathered == 0
