"""Backups and the archiver against fake nodes: which nodes they ask, and when a state counts as complete."""

from functools import partial
from pathlib import Path

import pytest
import trio

from replog.client.admin import requests
from replog.errors import Unavailable
from replog.operations.backup import create
from replog.operations.backup.archiver import ArchiveOptions, Archiver
from replog.operations.backup.create import take_backup
from replog.wire.client_messages import StatePiece
from tests.unit.cli.fake_nodes import fake_cluster

from .sample_backups import ReplicaHistory, sample_history


def state_of(life: ReplicaHistory) -> StatePiece:
    """Return the replica's snapshot as one chunk, as a node would send it."""
    life.flush()
    snapshot = life.store.open_snapshot()
    try:
        data, is_last = snapshot.read(0, 2**30)
        return StatePiece(snapshot.name, life.applier.applied_through, 0, is_last, data)
    finally:
        snapshot.close()


@pytest.mark.slow
def test_a_backup_includes_an_acknowledged_slot_not_yet_known_as_chosen(quick_path: Path) -> None:
    """A backup includes an acknowledged slot that no node knows to be chosen yet.

    All nodes have just started and know of three slots. The fourth was acknowledged, and the new leader recovers it.
    """
    life = sample_history(quick_path / "state", commands=2)
    states = [state_of(life)]
    life.slot(life.commands(3, b"acknowledged"))
    states.append(state_of(life))
    life.store.close()
    before, after = (state.applied_through for state in states)
    with fake_cluster(3) as nodes:
        for node in nodes:
            node.status = {"role": "follower", "chosen_through": before, "applied_through": before}
            node.status["agreed_through"] = after

        def come_to_lead() -> None:
            if len(nodes[0].questions) > 2:
                nodes[0].status |= {"role": "leader", "chosen_through": after, "applied_through": after}

        nodes[0].on_asked = come_to_lead
        nodes[2].on_fetch = lambda: states.pop(0) if len(states) > 1 else states[0]
        _, facts = trio.run(partial(take_backup, [nodes[0].address], quick_path / "saved", node="n3"))
    assert facts.slot == after


@pytest.mark.parametrize("page_fill", [0.5, 0.8, 1.0])
def test_the_total_of_the_progress_is_about_the_size_of_the_backup(quick_path: Path, page_fill: float) -> None:
    life = sample_history(quick_path / "state", commands=2)
    state, totals = state_of(life), []
    life.store.close()
    with fake_cluster(1) as (node,):
        file_bytes = 10**6 + int(len(state.data) / page_fill)
        node.status = {"applied_through": state.applied_through, "state_bytes": file_bytes, "state_free_bytes": 10**6}
        node.on_fetch = lambda: state
        backup = partial(take_backup, is_compared=False, progress=lambda _done, total: totals.append(total))
        trio.run(backup, [node.address], quick_path / "saved")
    assert 1 <= totals[-1] / len(state.data) <= 1.3


@pytest.mark.slow
def test_a_backup_times_out_without_a_leader(quick_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Without a leader, the backup times out and leaves no backup file."""
    monkeypatch.setattr(create, "COMPARE_TIMEOUT_S", 0.3)
    with fake_cluster(2) as nodes:
        nodes[0].status = {"role": "follower"}
        with pytest.raises(Unavailable, match="no leader answered"):
            trio.run(partial(take_backup, [nodes[0].address], quick_path / "saved"))
    assert not list(quick_path.glob("saved/*.backup"))


@pytest.mark.slow
def test_a_backup_skips_a_node_that_does_not_catch_up(quick_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The backup skips a node that does not catch up, and tries disconnected nodes last, even a learner."""
    monkeypatch.setattr(create, "READY_S", 0.3)
    life = sample_history(quick_path / "state", commands=2)
    state = state_of(life)
    life.store.close()
    through = state.applied_through
    with fake_cluster(4) as nodes:
        for node in nodes:
            node.status = {"role": "follower", "leader": "n1", "applied_through": through, "agreed_through": through}
            node.status |= {"voters": ["n1", "n3", "n4"], "learners": ["n2"], "is_voter": True}
            node.on_fetch = lambda: state
        nodes[0].status |= {"role": "leader"}
        nodes[1].status |= {"role": "learner", "is_voter": False, "leader": "", "applied_through": 1}
        nodes[2].status |= {"applied_through": 1}
        _, facts = trio.run(partial(take_backup, [nodes[0].address], quick_path / "saved"))
        assert facts.node == "n4"
        for node in nodes[2:]:
            node.status |= {"links": {"n1": "timed out"}}
        _, facts = trio.run(partial(take_backup, [nodes[0].address], quick_path / "saved"))
        assert facts.node == "n1"


@pytest.fixture
def asked(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Record the address of each administrative request. One to a host that is gone costs a whole timeout."""
    addresses, ask = [], requests.ask

    async def record(address, *arguments, **options):
        addresses.append(address)
        return await ask(address, *arguments, **options)

    monkeypatch.setattr(requests, "ask", record)
    return addresses


def test_a_backup_asks_a_former_member_once(quick_path: Path, asked: list[str]) -> None:
    life = sample_history(quick_path / "state", commands=2)
    state = state_of(life)
    life.store.close()
    with fake_cluster(1) as (node,), fake_cluster(1) as (former,):
        node.status = {"applied_through": state.applied_through, "agreed_through": state.applied_through}
        node.on_fetch, former.mood = lambda: state, "hangs_up"
        trio.run(take_backup, [former.address, node.address], quick_path / "saved")
        assert asked.count(former.address) == 1


def test_the_archiver_asks_a_former_member_once(quick_path: Path, asked: list[str]) -> None:
    async def archive_one_segment() -> None:
        with trio.fail_after(60), trio.CancelScope() as scope:
            endpoints, options = [former.address, node.address], ArchiveOptions(segment_bytes=0)
            await Archiver(endpoints, quick_path / "log", options, lambda _segment: scope.cancel(), print).run()

    with fake_cluster(1) as (node,), fake_cluster(1) as (former,):
        node.status, former.mood = {"chosen_through": 1, "applied_through": 1}, "hangs_up"
        trio.run(archive_one_segment)
        assert asked.count(former.address) == 1
