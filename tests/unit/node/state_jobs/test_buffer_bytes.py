"""The write buffer is limited in bytes, wherever the slots come from."""

import pytest

from replog.node.interface.events import StateJobDone
from replog.node.interface.state_store_jobs import Flush, Job, OpenSnapshot, ReadChunk
from replog.paxos.messages import Accept
from replog.state_machine import Command, State
from replog.wire.client_messages import FetchState
from tests.unit.node.drivers import DrivenNode, Drivers
from tests.unit.node.machines import Ledger

LIMIT, ROW_BYTES, ROWS = 100_000, 10_000, 60


@pytest.fixture(autouse=True)
def small_buffer(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("replog.storage.state.write_buffer._BUFFER_BYTES_MAX", LIMIT)


class RowsOnTheLeader(Ledger):
    def apply(self, state: State, command: Command) -> bytes:
        state.put(command.payload, bytes(ROW_BYTES))
        return b""


class Rows(RowsOnTheLeader):
    _replog_is_deterministic = True  # so that every node runs the chosen slots, as for the shop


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
    assert LIMIT < leader.driver.applier.counters.commands_applied * ROW_BYTES <= 2 * (LIMIT + ROW_BYTES)
    leader.held_jobs = None
    leader.driver.put(StateJobDone(held[0], held[0].perform(leader.store), None))
    cluster.until(lambda: leader.driver.applier.counters.commands_applied == ROWS)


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
    before = leader.driver.applier.counters.commands_applied
    finish_job(cluster, leader, 0.0)
    assert leader.driver.applier.counters.commands_applied > before


@pytest.mark.parametrize(
    ("took_s", "jobs"), [(0.0, [Flush, OpenSnapshot, ReadChunk, Flush]), (1.0, [Flush, OpenSnapshot, Flush, ReadChunk])]
)
def test_a_backup_and_constant_flushes_do_not_starve_each_other(took_s: float, jobs: list[type[Job]]) -> None:
    cluster, leader = backlogged()
    leader.request(FetchState(b"", 0))
    assert [finish_job(cluster, leader, took_s) for _ in jobs] == jobs


@pytest.mark.slow
def test_unchosen_batches_take_no_room_in_the_buffer_and_are_all_stored_once_chosen() -> None:
    cluster = Drivers(3, lambda _clock: RowsOnTheLeader())
    leader = cluster.leader()
    leader.drops = lambda message: isinstance(message, Accept)
    fill(cluster, leader)
    assert leader.driver.batches.has_unchosen
    assert leader.store.get(b"0") is None
    leader.drops = lambda _message: False
    cluster.until(lambda: all(node.driver.applier.counters.commands_applied == ROWS for node in cluster.nodes))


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
    before = applier.counters.commands_applied
    assert not applier.buffer.is_full
    assert leader.driver.apply_queue.deadline_s < cluster.clock.now_s + 1
    cluster.until(lambda: applier.counters.commands_applied > before)


def test_rewriting_a_row_is_not_paced() -> None:
    cluster, leader = during_slow_flush()
    for _ in range(ROWS):
        leader.submit(b"same")
        cluster.clock.now_s += 0.002
        cluster.settle()
    assert leader.driver.applier.counters.commands_applied == 1 + ROWS


def test_a_shutdown_ends_the_pacing() -> None:
    cluster, leader = during_slow_flush()
    fill(cluster, leader)
    leader.driver.jobs.stop()
    leader.turn()
    assert leader.driver.applier.buffer.is_full
