"""A starting node makes its data durable before it answers, including writes that a killed process never synced.

The writer skips its fsyncs, as if it were killed before each. Readers then see writes that are not on disk. The test
opens the directory as a new process would, and cuts the power.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import mmap
import os
from collections.abc import Callable
from pathlib import Path

import pytest

import replog.storage.state.snapshot_receiver
from replog.errors import StorageError
from replog.paxos.ballot import NodeId
from replog.paxos.recovered_state import RecoveredState
from replog.storage.datadir.known_peers import KnownPeers
from replog.storage.datadir.layout import STATE_FOLDER, format_directory, open_directory
from replog.storage.files.atomic import fsync_directory
from replog.storage.lmdb.environment import make_environment
from replog.storage.lmdb.startup_fsync import FOLIO_BYTES_MAX, settle
from replog.storage.state.lmdb_store import LmdbStateStore
from tests.system.faults.acknowledged import CLUSTER, LIMITS, MEMBERSHIP, NODE, Acknowledged, check_log
from tests.system.faults.directories import formatted
from tests.system.power_cut.test_log import work

from .power_cut import PowerCut
from .state_cases import STEP_BYTES, Contents, chunks, contents, fill

SEEDS = (None, 1, 2)
"""The seeds that select which unsynced writes survive: none of them for None, otherwise a random half."""


@pytest.fixture
def disk(power_cut: PowerCut) -> PowerCut:
    """Provide a ``PowerCut`` disk with a durably formatted directory on which no node has run."""
    format_directory(power_cut.node, node=NODE, cluster=CLUSTER, membership=MEMBERSHIP)
    return power_cut


def without_syncs(disk: PowerCut, act: Callable[[], object]) -> None:
    disk.command(sync=False)
    act()
    disk.command(sync=True)


def cut(disk: PowerCut, seed: int | None) -> None:
    disk.command(cut=seed)
    disk.command(on=True)


def opened(path: Path) -> tuple[RecoveredState, Contents]:
    """Open the directory ``path`` as a starting node does, and return the recovered log and the state's contents."""
    with contextlib.ExitStack() as stack:
        held = stack.enter_context(contextlib.closing(open_directory(path)))
        store = stack.enter_context(contextlib.closing(held.open_log(LIMITS)))
        state = LmdbStateStore.open(held.state_path, map_step_bytes=STEP_BYTES)
        stack.callback(state.close)
        return store.recover(), contents(state)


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


# --- fsync failures and the page cache ---


@pytest.mark.parametrize("name", ["identity", "origin", "log/data.mdb", "state/data.mdb", "peers"])
def test_an_fsync_failure_on_open_prevents_startup_and_gives_advice(
    quick_path: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    """A node does not start if it cannot fsync one of its files. The error names the file and the next step."""
    directory = formatted(quick_path / "node")
    KnownPeers(directory).remember(NodeId(2), b"incarnation 0001")
    sync, fails = os.fsync, (directory / name).stat().st_ino

    def failing(descriptor: int) -> None:
        if os.fstat(descriptor).st_ino == fails:
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        sync(descriptor)

    monkeypatch.setattr(os, "fsync", failing)
    with pytest.raises(StorageError, match=rf"{directory / name}: .*Input/output error.*dmesg.*start the node again"):
        started(directory)
    monkeypatch.undo()
    started(directory)


def started(directory: Path) -> None:
    """Open every file that a starting node relies on."""
    opened(directory)
    KnownPeers(directory)


@pytest.mark.parametrize("is_lmdb", [False, True])
def test_settle_evicts_the_file_from_the_page_cache(tmp_path: Path, is_lmdb: bool) -> None:
    """``settle`` evicts the whole file from the page cache, also for an LMDB file without valid root pages.

    After a failed write, the kernel keeps the cached pages as if they were on disk.
    """
    path = tmp_path / "data.mdb"
    path.write_bytes(bytes(2 * FOLIO_BYTES_MAX))
    if not resident_pages(path):
        pytest.skip("the temporary folder's file system has no pages to let go of")
    settle(path, is_lmdb=is_lmdb)
    assert not resident_pages(path)


def test_settle_keeps_committed_pages_in_the_page_cache(tmp_path: Path) -> None:
    """``settle`` keeps committed pages cached, so that a large log is not read from disk again.

    It evicts the preallocated pages after the last committed one.
    """
    path = tmp_path / "data.mdb"
    with make_environment(tmp_path, 8 * FOLIO_BYTES_MAX) as env:
        for key, value in ((b"large", bytes(3 * FOLIO_BYTES_MAX)), (b"small", b"")):
            with env.begin(write=True) as transaction:
                transaction.put(key, value)
    used_pages = path.stat().st_size // mmap.PAGESIZE
    with path.open("ab") as file:
        file.write(bytes(FOLIO_BYTES_MAX))
    if not resident_pages(path):
        pytest.skip("the temporary folder's file system has no pages to let go of")
    settle(path, is_lmdb=True)
    kept = resident_pages(path)
    assert any(FOLIO_BYTES_MAX < page * mmap.PAGESIZE < 2 * FOLIO_BYTES_MAX for page in kept)
    assert max(kept) < used_pages


def resident_pages(path: Path) -> list[int]:
    """Return the numbers of the file's pages that are in the page cache, according to ``mincore``."""
    with path.open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapped:
        pages = -(-len(mapped) // mmap.PAGESIZE)
        vector = ctypes.create_string_buffer(pages)
        address = ctypes.addressof(ctypes.c_char.from_buffer(mapped))
        assert ctypes.CDLL(None, use_errno=True).mincore(ctypes.c_void_p(address), len(mapped), vector) == 0
        return [page for page, byte in enumerate(vector.raw) if byte & 1]
