"""A real node opens its record of revealed results for the right boot and log, and stops in the right order."""

from __future__ import annotations

import pytest

from replog import open_replica
from replog.apply.deploys.revealed_record import RECORD_BYTES
from replog.apply.deploys.versions import NEWEST_CLUSTER_VERSION
from replog.config import ReplicaConfig
from replog.node import server
from replog.node.interface.events import StopAccepting, StopApplying
from replog.paxos.membership import Membership
from replog.storage.datadir.layout import format_directory
from replog.storage.datadir.revealed_file import REVEALED_FILE
from tests.ports import reserved_ports
from tests.unit.node.in_process_cluster import running_cluster
from tests.unit.node.machines import Ledger


async def crashed_after_a_reply(cluster, memory):
    cluster[1].new_node(memory)
    await cluster[1].run()
    async with cluster.client() as client:
        slot = (await client.submit(b"a")).slot
    await cluster[1].crash()
    return slot


def unknown_through(member, memory):
    return member.new_node(memory).applier.hold_results(0, 0).unknown_through


@pytest.mark.slow
async def test_a_node_does_not_rely_on_the_record_of_an_earlier_boot(tmp_path, monkeypatch):
    monkeypatch.setattr(server, "boot_id", lambda: b"first")
    async with running_cluster(tmp_path, count=1, starts=False) as cluster:
        slot = await crashed_after_a_reply(cluster, memory := bytearray(RECORD_BYTES))
        assert unknown_through(cluster[1], memory) < slot
        monkeypatch.setattr(server, "boot_id", lambda: b"second")
        assert unknown_through(cluster[1], memory) >= slot


@pytest.mark.slow
async def test_a_node_without_a_record_may_have_revealed_its_whole_log(tmp_path):
    async with running_cluster(tmp_path, count=1, starts=False) as cluster:
        slot = await crashed_after_a_reply(cluster, bytearray(RECORD_BYTES))
        assert unknown_through(cluster[1], bytearray(RECORD_BYTES)) >= slot


async def test_a_node_in_a_forked_child_does_not_write_the_record(tmp_path):
    async with running_cluster(tmp_path, count=1, starts=False) as cluster:
        node = cluster[1].new_node(memory := bytearray(RECORD_BYTES))
        before = bytes(memory)
        node.on_forked()
        node.applier.hold_results(7, 7)
        assert memory == before


@pytest.mark.slow
async def test_a_stopping_voter_stops_accepting_before_it_stops_applying(tmp_path, monkeypatch):
    async with running_cluster(tmp_path) as cluster:
        (follower, _) = await cluster.followers()
        events, put = [], follower.node.put
        monkeypatch.setattr(follower.node, "put", lambda event: (events.append(type(event)), put(event)))
        await follower.stop()
        assert [kind for kind in events if kind in (StopAccepting, StopApplying)] == [StopAccepting, StopApplying]


@pytest.mark.slow
async def test_a_replica_records_a_result_in_its_data_directory_before_it_replies(tmp_path):
    data = tmp_path / "data"
    membership = Membership(version=1, voters=(1,))
    format_directory(data, node=1, cluster=bytes(16), membership=membership, founding_version=NEWEST_CLUSTER_VERSION)
    config = ReplicaConfig(data_dir=data, members={1: f"127.0.0.1:{reserved_ports(1)[0]}"})
    async with open_replica(config, Ledger()) as replica:
        slot = (await replica.submit(b"a")).slot
        assert int.from_bytes((data / REVEALED_FILE).read_bytes()[:8], "little") >= slot
