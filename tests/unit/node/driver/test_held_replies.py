"""Results that wait for a certificate: a snapshot discards them, and the leader limits their number."""

from __future__ import annotations

import pytest

from replog.apply.outcomes import Replies
from replog.paxos.messages import DigestReport
from replog.state_machine import Command, State
from replog.storage.datadir.create import FOUNDING_VERSION
from replog.wire.client_messages import Query, QueryAnswers, QueryRefused, TransferRequest
from tests.unit.node.drivers import DrivenNode, Drivers
from tests.unit.node.machines import Ledger

UNCERTIFIED_SLOTS_MAX = 256
"""The limit that docs/internals/safe-deploys.md states."""


class DoublingLedger(Ledger):
    """A changed ledger that counts the command ``odd`` twice."""

    def apply(self, state: State, command: Command) -> bytes:
        if command.payload == b"odd":
            super().apply(state, command)
        return super().apply(state, command)


def replies(node: DrivenNode) -> list[bytes]:
    return [reply for message in node.received(Replies) for reply in message.replies]


def wait(cluster: Drivers, seconds: float) -> None:
    end_s = cluster.clock.now_s + seconds
    cluster.until(lambda: cluster.clock.now_s >= end_s)


def commit(cluster: Drivers, leader: DrivenNode, payload: bytes) -> None:
    before = len(replies(leader))
    leader.submit(payload)
    cluster.until(lambda: len(replies(leader)) > before)


def test_a_snapshot_discards_the_results_that_wait_for_a_certificate() -> None:
    """A leader with changed code computes a wrong result, and is cut off before a certificate can refute it.

    It later skips that certificate by installing a snapshot. Its held results then look verified by their slot numbers.
    """
    machines = iter([DoublingLedger(), Ledger(), Ledger()])
    codes = {1: "new", 2: "old", 3: "old"}
    cluster = Drivers(3, lambda _clock: next(machines), FOUNDING_VERSION, codes, flush_interval_s=0.05)
    changed, *others = cluster.nodes
    cluster.wait_for_leader().request(TransferRequest(1, changed.number))
    cluster.until(lambda: changed.is_leading)
    changed.open_session()
    commit(cluster, changed, b"a")
    for node in others:
        node.drops = lambda message: isinstance(message, DigestReport)
    changed.submit(b"odd")
    cluster.until(lambda: changed.driver.applier.commands_applied == 2)
    changed.is_partitioned = True

    for node in cluster.nodes:
        node.drops, node.is_compacting = lambda _message: False, True
    cluster.until(lambda: any(node.is_leading for node in others))
    leader = next(node for node in others if node.is_leading)
    leader.open_session(b"t" * 16)
    commit(cluster, leader, b"b")
    last_slot = leader.driver.applied_through
    cluster.until(lambda: all(node.log.compacted_through >= last_slot for node in others))

    changed.request(Query(1, True, [b"odd"], min_slot=changed.driver.applied_through))
    changed.is_partitioned = False
    cluster.until(lambda: changed.snapshots_installed)
    commit(cluster, leader, b"c")
    changed.request(Query(2, True, [b"odd"], min_slot=leader.driver.applied_through))
    cluster.until(lambda: any(message.first_id == 2 for message in changed.received(QueryAnswers)))

    assert replies(changed) == [b"1"]
    assert [(message.first_id, message.answers) for message in changed.received(QueryAnswers)] == [(2, [b"1"])]
    assert [message.first_id for message in changed.received(QueryRefused)] == [1]


@pytest.mark.slow
def test_a_leader_pauses_commands_while_too_many_slots_wait_for_a_certificate() -> None:
    """The pause limits the memory for held replies and unflushed state. It ends with the next certificate."""
    cluster = Drivers(founding_version=FOUNDING_VERSION, codes=dict.fromkeys((1, 2, 3), "same"), verify_always=True)
    leader = cluster.leader()
    commit(cluster, leader, b"first")
    for node in cluster.nodes:
        node.drops = lambda message: isinstance(message, DigestReport)
    count = UNCERTIFIED_SLOTS_MAX + 40
    for _ in range(count):
        leader.submit(b"a")
        wait(cluster, 0.01)  # so that each command gets a slot of its own
    assert replies(leader) == [b"1"]
    assert leader.driver.applier.commands_applied - 1 in range(UNCERTIFIED_SLOTS_MAX - 2, UNCERTIFIED_SLOTS_MAX + 3)

    for node in cluster.nodes:
        node.drops = lambda _message: False
    cluster.until(lambda: len(replies(leader)) > count)
    assert replies(leader)[1:] == [b"%d" % number for number in range(1, count + 1)]
