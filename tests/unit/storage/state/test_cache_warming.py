"""A starting node reads its state's used pages once, if they fit in memory, and never waits for that."""

import os
import sys
import threading

import lmdb
import psutil
import pytest

import replog
import replog.blocking
from replog.process import cgroup
from replog.process.operating_system import evict_from_cache
from replog.storage.state import cache_warming
from replog.storage.state.cache_warming import PIECE_BYTES, warm_cache
from replog.storage.state.lmdb_store import LmdbStateStore
from replog.storage.state.read_only import open_snapshot_read_only
from tests.polling import wait_until
from tests.ports import reserved_ports
from tests.unit.node.machines import Ledger
from tests.unit.storage.state_cases import flush

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux reports its available memory")


def watch_reads(monkeypatch, after=lambda: None):
    """Return a list that gets the offset and length of each read that warms the cache."""
    reads, pread = [], os.pread

    def watched(descriptor, length, offset):
        if sys._getframe(1).f_code is warm_cache.__code__:
            reads.append((offset, length))
            after()
        return pread(descriptor, length, offset)

    monkeypatch.setattr(os, "pread", watched)
    return reads


def join_warming():
    for thread in threading.enumerate():
        if thread.name == "replog-warm":
            thread.join()


@pytest.fixture
def store(tmp_path):
    opened = LmdbStateStore.open(tmp_path)
    opened.write({b"%d" % key: bytes(1000) for key in range(1000)})
    flush(opened, 1)
    return opened


def test_each_used_page_is_read_once(store, tmp_path, monkeypatch):
    reads = watch_reads(monkeypatch)
    store.start_warming()
    join_warming()
    store.close()
    with lmdb.open(str(tmp_path), readonly=True) as env:
        used_bytes = (env.info()["last_pgno"] + 1) * env.stat()["psize"]
    assert sorted(offset for offset, _ in reads) == list(range(0, used_bytes, PIECE_BYTES))
    assert sum(length for _, length in reads) == used_bytes < (tmp_path / "data.mdb").stat().st_size


@pytest.mark.parametrize("is_read", [True, False])
def test_a_snapshot_from_another_process_warms_the_file_once_it_is_read(store, tmp_path, monkeypatch, is_read):
    used_bytes, reads = store._environment.space.used_bytes(), watch_reads(monkeypatch)
    store.close()
    with open_snapshot_read_only(tmp_path) as snapshot:
        assert not is_read or snapshot.read(0, 2 * used_bytes)[1]
        join_warming()
    assert sum(length for _, length in reads) == used_bytes * is_read


def test_closing_such_a_snapshot_ends_the_warming(store, tmp_path, monkeypatch):
    store.close()
    began, may_end = threading.Event(), threading.Event()
    reads = watch_reads(monkeypatch, lambda: (began.set(), may_end.wait(60)))
    with open_snapshot_read_only(tmp_path) as snapshot:
        snapshot.read(0, 1000)
        assert began.wait(60)
    may_end.set()
    join_warming()
    assert len(reads) == 1


@pytest.mark.slow
def test_a_warmed_page_is_written_alone_although_another_reader_has_read_ahead(tmp_path):
    """Linux counts a write to a large folio as a write of all its pages. Older kernels have no such folios."""
    size = 128 * PIECE_BYTES
    with (tmp_path / "data").open("w+b", buffering=0) as file:
        file.write(bytes(size))
        os.fsync(file.fileno())
        evict_from_cache(file.fileno(), 0, 0)
        os.pread(file.fileno(), 1, 0)
        warm_cache(tmp_path / "data", size, threading.Event())
        before = psutil.Process().io_counters().write_bytes
        os.pwrite(file.fileno(), b"x", size // 2)
        assert psutil.Process().io_counters().write_bytes - before < PIECE_BYTES


def test_a_hanging_read_holds_up_neither_a_flush_nor_closing(store, monkeypatch):
    began, may_end = threading.Event(), threading.Event()
    reads = watch_reads(monkeypatch, lambda: (began.set(), may_end.wait(60)))
    store.start_warming()
    assert began.wait(60)
    flush(store, 2)
    store.close()
    may_end.set()
    join_warming()
    assert len(reads) == 1


@pytest.mark.parametrize(("available_bytes", "count"), [(8 * PIECE_BYTES, 4), (8 * PIECE_BYTES - 1, 0), (0, 0)])
def test_a_state_above_half_of_the_memory_is_skipped(tmp_path, monkeypatch, available_bytes, count):
    monkeypatch.setattr(cache_warming, "available_memory_bytes", lambda: available_bytes)
    (path := tmp_path / "data").touch()
    reads = watch_reads(monkeypatch)
    warm_cache(path, 4 * PIECE_BYTES, threading.Event())
    assert len(reads) == count


@pytest.mark.parametrize("event", [os.unlink, os.rmdir], ids=["the file is replaced", "a read fails"])
def test_warming_ends_quietly(tmp_path, monkeypatch, event):
    (path := tmp_path / "data").touch()
    reads = watch_reads(monkeypatch, lambda: event(path))
    warm_cache(path, 4 * PIECE_BYTES, threading.Event())
    assert len(reads) == 1


@pytest.mark.parametrize(("limit_bytes", "available_bytes"), [(None, 4096), (1000, 1000), (5000, 4096)])
def test_the_available_memory_counts_the_cgroup(tmp_path, monkeypatch, limit_bytes, available_bytes):
    monkeypatch.setattr(cgroup, "memory_limit_bytes", lambda _proc: limit_bytes)
    assert cgroup.available_memory_bytes(tmp_path / "self") == 0
    (tmp_path / "meminfo").write_text("MemTotal: 9 kB\nMemFree: 1 kB\nMemAvailable: 4 kB\n")
    assert cgroup.available_memory_bytes(tmp_path / "self") == available_bytes


@pytest.mark.slow
def test_a_node_starts_serves_and_stops_while_it_warms_its_state(tmp_path, monkeypatch):
    members = {"n1": f"127.0.0.1:{reserved_ports(1)[0]}"}
    replog.format_directory(tmp_path / "n1", node="n1", members=members, cluster="test")
    may_end, was_released = threading.Event(), []
    reads = watch_reads(monkeypatch, lambda: was_released.append(may_end.wait(60)))
    with replog.blocking.open_replica(
        replog.ReplicaConfig(data_dir=tmp_path / "n1", members=members), Ledger()
    ) as node:
        node.submit(b"a", timeout=60)
        wait_until(lambda: bool(reads))
    may_end.set()
    join_warming()
    assert was_released == [True]
