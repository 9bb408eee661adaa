"""Whose results wait for a quorum, and what a node exchanges with the previous release (V12, V14)."""

from __future__ import annotations

import uuid
from pathlib import Path

import msgspec
import pytest

import replog
from replog.apply.outcomes import Replies
from replog.apply.submission_format import Tick
from replog.node.interface.events import PeerOpened, StateJobDone
from replog.paxos.messages import Computed, Progress
from replog.recipes import Store
from replog.storage.datadir.create import FOUNDING_VERSION
from replog.wire.version_negotiation import WIRE_VERSION
from tests.unit.node.drivers import Drivers
from tests.unit.node.test_embedding import formatted


def test_a_leader_waits_for_a_certificate_if_its_followers_run_the_previous_release() -> None:
    cluster = Drivers(3, founding_version=FOUNDING_VERSION, codes=dict.fromkeys((1, 2, 3), "code"))
    leader = cluster.leader()
    cluster.until(lambda: not leader.driver.applier.code_state.is_guarded)
    for node in cluster.nodes:
        if node is not leader:
            previous = msgspec.structs.replace(node.driver.upgrades.profile, wire_max=WIRE_VERSION)
            leader.driver.put(PeerOpened(node.number, profile=previous))
            node.drops = lambda message: isinstance(message, Computed)
    cluster.settle()
    leader.sent.clear()
    certified_before = leader.driver.applier.code_state.certified_slot
    leader.submit(b"a")
    cluster.until(lambda: leader.received(Replies))
    assert leader.driver.applier.code_state.certified_slot > certified_before
    assert not [message for _, message in leader.sent if isinstance(message, Progress)]


class Tickets(Store):
    @replog.command
    def issue(self) -> str:
        return uuid.uuid4().hex


@pytest.mark.parametrize(("machine", "is_user_code"), [(Store, False), (Tickets, True)])
async def test_only_a_subclass_of_a_built_in_machine_waits_for_the_flush_of_a_sole_voter(
    tmp_path: Path, unused_ports: list[int], machine: type[Store], is_user_code: bool
) -> None:
    async with replog.open_replica(formatted(tmp_path, 1, unused_ports[:1]), machine()) as replica:
        await replica.call(machine.kv.put, "key", "value")
        assert replica._node.driver.agreement.is_flushing_first == is_user_code


def test_a_sole_voter_begins_no_flush_for_a_slot_without_results() -> None:
    """A slot such as a digest certificate's is applied while the flush of the previous command runs."""
    cluster = Drivers(1, founding_version=FOUNDING_VERSION, codes={1: "code"})
    node = cluster.leader()
    applier = node.driver.applier
    cluster.until(lambda: not applier.code_state.is_guarded and applier.is_flushed)
    node.held_jobs = []
    node.submit(b"a")
    cluster.settle()
    assert node.driver.replica.submit(msgspec.msgpack.encode(Tick())) is None
    node.turn()
    cluster.settle()
    assert applier.applied_through > applier.last_effective > applier.durable_through
    flush = node.held_jobs.pop()
    node.driver.put(StateJobDone(flush, flush.perform(node.store), None))
    cluster.settle()
    assert node.received(Replies)
    assert node.held_jobs == []
