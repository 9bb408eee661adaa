"""A starting node makes its data durable before it answers, including writes that a killed process never synced.

These tests start processes. The others are in ``tests/unit/storage/test_durable_open.py``.
"""

from collections.abc import Callable
from pathlib import Path

import pytest

import replog.storage.state.snapshot_receiver
from replog.paxos.ballot import NodeId
from replog.storage.datadir.known_peers import KnownPeers
from replog.storage.datadir.layout import STATE_FOLDER, format_directory
from replog.storage.files.atomic import fsync_directory
from replog.storage.state.lmdb_store import LmdbStateStore
from tests.system.faults.acknowledged import CLUSTER, MEMBERSHIP, NODE, Acknowledged, check_log
from tests.system.power_cut.test_log import work
from tests.unit.storage.power_cut import PowerCut
from tests.unit.storage.state_cases import STEP_BYTES, chunks, fill
from tests.unit.storage.test_durable_open import cut, disk, opened

pytestmark = pytest.mark.slow

__all__ = ["disk"]

SEEDS = (None, 1, 2)
"""The seeds that select which unsynced writes survive: none of them for None, otherwise a random half."""


def without_syncs(disk: PowerCut, act: Callable[[], object]) -> None:
    disk.command(sync=False)
    act()
    disk.command(sync=True)


@pytest.mark.power_cut
@pytest.mark.parametrize("is_first_run", [True, False])
@pytest.mark.parametrize("seed", SEEDS)
def test_data_found_at_startup_survives_a_power_cut(disk: PowerCut, seed: int | None, is_first_run: bool) -> None:
    """A node answers from the unsynced promise, acceptances and state that it finds, so it must make them durable."""
    if not is_first_run:
        assert work(disk, 3).returncode == 0
    without_syncs(disk, lambda: work(disk, 20))
    answered = opened(disk.node)
    cut(disk, seed)
    assert opened(disk.node) == answered
    recovered, (_data, _records, flushed_through) = answered
    assert recovered.promise.round >= 3
    assert flushed_through >= 18
    check_log(disk.node, Acknowledged(promise=recovered.promise.round, slot=20))


@pytest.mark.power_cut
def test_starting_a_node_makes_an_unsynced_format_durable(power_cut: PowerCut) -> None:
    """Formatting may be killed before its last fsync, so a starting node makes the directory entries durable."""
    power_cut.node.mkdir()
    fsync_directory(power_cut.mount)
    without_syncs(
        power_cut, lambda: format_directory(power_cut.node, node=NODE, cluster=CLUSTER, membership=MEMBERSHIP)
    )
    answered = opened(power_cut.node)
    cut(power_cut, None)
    assert opened(power_cut.node) == answered


@pytest.mark.power_cut
def test_every_directory_created_by_formatting_is_durable(power_cut: PowerCut) -> None:
    """Formatting makes every parent directory that it creates durable, not only the data directory."""
    path = power_cut.mount / "srv" / "replog" / "node"
    format_directory(path, node=NODE, cluster=CLUSTER, membership=MEMBERSHIP)
    cut(power_cut, None)
    recovered, _ = opened(path)
    assert (recovered.membership, recovered.damaged_reason) == (MEMBERSHIP, "")


@pytest.mark.power_cut
def test_the_peers_file_survives_a_power_cut(disk: PowerCut) -> None:
    """A peer that is refused because of the ``peers`` file is still refused after a power cut.

    Otherwise a wiped node could vote (P9).
    """
    without_syncs(disk, lambda: KnownPeers(disk.node).remember(NodeId(2), b"first incarnation"))
    assert KnownPeers(disk.node).incarnation_of(NodeId(2)) == b"first incarnation"
    cut(disk, None)
    assert KnownPeers(disk.node).incarnation_of(NodeId(2)) == b"first incarnation"


@pytest.mark.power_cut
def test_the_resume_offset_of_a_transfer_survives_a_power_cut(
    disk: PowerCut, quick_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The offset at which a restarted receiver resumes a transfer is the same after a power cut."""
    monkeypatch.setattr(replog.storage.state.snapshot_receiver, "COMMIT_BYTES", 20_000)
    source = LmdbStateStore.open(quick_path / "source", map_step_bytes=STEP_BYTES)
    fill(source, 4_000, 7, value_bytes=1000)
    snapshot = source.open_snapshot()
    state = disk.node / STATE_FOLDER
    LmdbStateStore.open(state, map_step_bytes=STEP_BYTES).close()

    def receive_half() -> None:
        store = LmdbStateStore.open(state, map_step_bytes=STEP_BYTES)
        store.begin_install(snapshot.name)
        for position, data in chunks(snapshot, 100_000):
            if position < 2_000_000:
                store.install_chunk(position, data)
        store.close()

    def received() -> int:
        store = LmdbStateStore.open(state, map_step_bytes=STEP_BYTES)
        store.begin_install(snapshot.name)
        count = store.received_bytes(snapshot.name)
        store.close()
        return count

    without_syncs(disk, receive_half)
    asked_from = received()
    cut(disk, None)
    assert received() == asked_from > 50_000
    source.close()
