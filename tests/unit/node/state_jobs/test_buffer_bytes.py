"""The write buffer is limited in bytes, wherever the slots come from."""

from __future__ import annotations

import random

import msgspec
import pytest

from replog.apply.applier import Applier
from replog.apply.limits import OFFSET_BITS
from replog.apply.offline_replay import replay
from replog.apply.submission_format import Commands, OpenSession
from replog.node.interface.events import StateJobDone
from replog.node.interface.state_store_jobs import Flush, Job, OpenSnapshot, ReadChunk, Scrub
from replog.paxos.ballot import Slot
from replog.paxos.messages import DigestReport
from replog.paxos.values import Batch, encode_value
from replog.state_machine import Command, State
from replog.storage.datadir.create import FOUNDING_VERSION
from replog.storage.state.memory_store import MemoryStateStore
from replog.wire.client_messages import FetchState
from tests.unit.node.drivers import DrivenNode, Drivers
from tests.unit.node.machines import Ledger

LIMIT, ROW_BYTES, ROWS = 100_000, 10_000, 60


@pytest.fixture(autouse=True)
def small_buffer(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("replog.storage.state.write_buffer._BUFFER_BYTES_MAX", LIMIT)


class Rows(Ledger):
    def apply(self, state: State, command: Command) -> bytes:
        state.put(command.payload, bytes(ROW_BYTES))
        return b""


def fill(cluster: Drivers, leader: DrivenNode) -> None:
    for number in range(ROWS):
        leader.submit(b"%d" % number)
        for _ in range(2):
            cluster.clock.now_s += 0.006
            cluster.settle()


def test_applying_waits_for_a_slow_flush() -> None:
    cluster = Drivers(1, lambda _clock: Rows(), flush_interval_s=60.0, scrub_interval_s=60.0)
    leader = cluster.leader()
    held = leader.held_jobs = []
    fill(cluster, leader)
    assert LIMIT < leader.driver.applier.commands_applied * ROW_BYTES <= 2 * (LIMIT + ROW_BYTES)
    leader.held_jobs = None
    leader.driver.put(StateJobDone(held[0], held[0].perform(leader.store), None))
    cluster.until(lambda: leader.driver.applier.commands_applied == ROWS)


def backlogged() -> tuple[Drivers, DrivenNode]:
    """Return a leader that has a flush in flight, a full buffer and more slots to apply."""
    cluster = Drivers(1, lambda _clock: Rows(), flush_interval_s=60.0, scrub_interval_s=60.0)
    leader = cluster.leader()
    leader.held_jobs = []
    fill(cluster, leader)
    return cluster, leader


def finish_job(cluster: Drivers, leader: DrivenNode, took_s: float) -> type[Job]:
    assert leader.held_jobs
    leader.turn()
    job = leader.held_jobs.pop()
    cluster.clock.now_s += took_s
    leader.driver.put(StateJobDone(job, job.perform(leader.store), None))
    cluster.settle()
    return type(job)


def test_applying_resumes_as_soon_as_a_flush_takes_the_full_buffer() -> None:
    cluster, leader = backlogged()
    before = leader.driver.applier.commands_applied
    finish_job(cluster, leader, 0.0)
    assert leader.driver.applier.commands_applied > before


@pytest.mark.parametrize(
    ("took_s", "jobs"), [(0.0, [Flush, OpenSnapshot, ReadChunk, Flush]), (1.0, [Flush, OpenSnapshot, Flush, ReadChunk])]
)
def test_a_backup_and_constant_flushes_do_not_starve_each_other(took_s: float, jobs: list[type[Job]]) -> None:
    cluster, leader = backlogged()
    leader.request(FetchState(b"", 0))
    assert [finish_job(cluster, leader, took_s) for _ in jobs] == jobs


@pytest.mark.slow
def test_commands_wait_while_a_full_buffer_lacks_a_certificate() -> None:
    cluster = Drivers(3, lambda _clock: Rows(), FOUNDING_VERSION, dict.fromkeys((1, 2, 3), "same"), verify_always=True)
    leader = cluster.leader()
    for node in cluster.nodes:
        node.drops = lambda message: isinstance(message, DigestReport)
    fill(cluster, leader)
    for node in cluster.nodes:
        assert 0 < node.driver.applier.commands_applied * ROW_BYTES <= 2 * (LIMIT + 2 * ROW_BYTES)
        node.drops = lambda _message: False
    cluster.until(lambda: all(node.driver.applier.commands_applied == ROWS for node in cluster.nodes))


@pytest.mark.parametrize("key_count", [1, 8, 12, 1000])
def test_a_replay_flushes_by_the_size_of_the_distinct_rows(key_count: int) -> None:
    """Rewritten keys take no more memory, so they must cause no more flushes."""
    draw, store, session_key = random.Random(key_count), MemoryStateStore(), bytes(16)
    keys = {slot: b"%d" % draw.randrange(key_count) for slot in range(2, 200)}
    durable: dict[int, int] = {}

    class Watched(Rows):
        def apply(self, state: State, command: Command) -> bytes:
            durable[command.slot] = store.durable_through
            return super().apply(state, command)

    puts = [Commands(1 << OFFSET_BITS, slot - 1, 1, [key], session_key) for slot, key in keys.items()]
    values = [encode_value(Batch(1, [msgspec.msgpack.encode(one)])) for one in (OpenSession(session_key), *puts)]
    replay(Applier(Watched(), store), [(Slot(slot), value) for slot, value in enumerate(values, 1)])
    for slot in keys:
        assert len({key for at, key in keys.items() if durable[slot] < at < slot}) * ROW_BYTES < LIMIT
    assert any(durable.values()) is (key_count * ROW_BYTES > LIMIT)


def test_constant_flushes_do_not_starve_the_scrub() -> None:
    cluster, leader = backlogged()
    assert [finish_job(cluster, leader, took_s) for took_s in (121.0, 0.0, 0.0)] == [Flush, Scrub, Flush]


def during_slow_flush() -> tuple[Drivers, DrivenNode]:
    """Return a leader with an empty buffer, whose flush has run for two seconds."""
    cluster = Drivers(1, lambda _clock: Rows(), flush_interval_s=0.25, scrub_interval_s=60.0)
    leader = cluster.leader()
    leader.held_jobs = []
    leader.submit(b"first")
    cluster.until(lambda: leader.held_jobs)
    cluster.clock.now_s += 2.0
    return cluster, leader


def test_large_rows_are_paced_by_their_bytes() -> None:
    cluster, leader = during_slow_flush()
    fill(cluster, leader)
    applier = leader.driver.applier
    before = applier.commands_applied
    assert not applier.is_buffer_full
    assert leader.driver.apply_queue.deadline_s < cluster.clock.now_s + 1
    cluster.until(lambda: applier.commands_applied > before)


def test_rewriting_a_row_is_not_paced() -> None:
    cluster, leader = during_slow_flush()
    for _ in range(ROWS):
        leader.submit(b"same")
        cluster.clock.now_s += 0.002
        cluster.settle()
    assert leader.driver.applier.commands_applied == 1 + ROWS


def test_a_shutdown_ends_the_pacing() -> None:
    cluster, leader = during_slow_flush()
    fill(cluster, leader)
    leader.driver.jobs.stop()
    leader.turn()
    assert leader.driver.applier.is_buffer_full
