"""Which thread writes a leader's batches, and what happens if such a write hangs."""

import threading
from contextlib import AsyncExitStack
from pathlib import Path

import attrs
import pytest
import trio

import replog
from replog.node.server import Node
from replog.paxos.effects import LogWrite
from tests.unit.node.in_process_cluster import DEADLINE_S, running_cluster
from tests.unit.node.machines import Ledger
from tests.unit.node.test_embedding import formatted

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("limit_s", "leader_limit_s", "is_inline"),
    [(DEADLINE_S, DEADLINE_S, True), (DEADLINE_S, 0.0, False), (0.0, DEADLINE_S, False)],
)
async def test_a_leader_writes_batches_on_its_event_loop_within_both_limits(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, limit_s: float, leader_limit_s: float, is_inline: bool
) -> None:
    options = {"wait_for_commit_s_max": limit_s, "leader_wait_for_commit_s_max": leader_limit_s}
    async with running_cluster(tmp_path, count=1, node=options) as cluster, cluster.client() as client:
        await client.submit(b"a", timeout=DEADLINE_S)
        write, threads = cluster[1].log.write, set[int]()

        def noting(writes: list[LogWrite]) -> None:
            if any(len(record.value) > 10_000 for each in writes for record in each.slots):
                threads.add(threading.get_ident())
            write(writes)

        monkeypatch.setattr(cluster[1].log, "write", noting)
        for _ in range(30):  # a write that finds the log's thread busy is left to that thread
            await client.submit(bytes(10_000), timeout=DEADLINE_S)
        assert threads
        assert (threading.get_ident() in threads) == is_inline


async def test_a_leader_that_hangs_in_a_write_on_its_event_loop_is_replaced(
    tmp_path: Path, unused_ports: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each replica has a thread of its own. The first one that writes a batch as the leader hangs there."""
    options = replog.NodeOptions(wait_for_commit_s_max=DEADLINE_S, leader_wait_for_commit_s_max=DEADLINE_S)
    hung, is_repaired = list[int](), threading.Event()

    def make_hang(node: Node) -> None:
        write = node.log_store.write

        def hanging(writes: list[LogWrite]) -> None:
            is_batch = any(len(record.value) > 10_000 for each in writes for record in each.slots)
            if is_batch and not hung and node.replica.is_leading and trio.lowlevel.in_trio_run():
                hung.append(node.node)
                is_repaired.wait()
            write(writes)

        monkeypatch.setattr(node.log_store, "write", hanging)

    async with AsyncExitStack() as stack:
        for number in (1, 2, 3):
            config = attrs.evolve(formatted(tmp_path, number, unused_ports), node=options)
            replica = await stack.enter_async_context(replog.open_replica(config, Ledger()))
            make_hang(replica._node)
        stack.callback(is_repaired.set)
        for _ in range(100):
            await replica.submit(bytes(10_000), timeout=DEADLINE_S)
            if hung:
                return
        pytest.fail("no batch was written on the event loop")
