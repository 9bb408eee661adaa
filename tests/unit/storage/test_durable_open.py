"""A starting node makes its data durable before it answers, including writes that a killed process never synced.

The writer skips its fsyncs, as if it were killed before each. Readers then see writes that are not on disk. The test
opens the directory as a new process would, and cuts the power.
"""

import contextlib
import ctypes
import errno
import mmap
import os
from pathlib import Path

import pytest

from replog.errors import StorageError
from replog.paxos.ballot import NodeId
from replog.paxos.recovered_state import RecoveredState
from replog.storage.datadir.known_peers import KnownPeers
from replog.storage.datadir.layout import format_directory, open_directory
from replog.storage.lmdb.environment import make_environment
from replog.storage.lmdb.startup_fsync import FOLIO_BYTES_MAX, settle
from replog.storage.state.lmdb_store import LmdbStateStore
from tests.system.faults.acknowledged import CLUSTER, LIMITS, MEMBERSHIP, NODE
from tests.system.faults.directories import formatted

from .power_cut import PowerCut
from .state_cases import STEP_BYTES, Contents, contents


@pytest.fixture
def disk(power_cut: PowerCut) -> PowerCut:
    """Provide a ``PowerCut`` disk with a durably formatted directory on which no node has run."""
    format_directory(power_cut.node, node=NODE, cluster=CLUSTER, membership=MEMBERSHIP)
    return power_cut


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


@pytest.mark.slow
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
