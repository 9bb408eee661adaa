"""Returning disk space: compaction of the state and the log, on full volumes, beside readers and through crashes.

These tests start processes. The others are in ``tests/unit/storage/test_compaction.py``.
"""

import itertools
import os
import subprocess
import sys
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import pytest

from replog.errors import StorageFull
from replog.operations.backup.offline_compaction import compact_directory
from replog.storage.datadir.layout import open_directory
from replog.storage.log.space import LogLimits
from replog.storage.state.lmdb_store import LmdbStateStore
from tests.system.faults.directories import ROOT
from tests.system.storage.helpers import reader_process, small_disk
from tests.unit.storage.log.test_space import opened
from tests.unit.storage.test_compaction import MIB, check_node, commit, compact, make_node


def fill_volume(store: LmdbStateStore, value_bytes: int) -> list[bytes]:
    """Store rows until the room is below the reserve, and return their keys."""
    keys: list[bytes] = []
    while store.available_bytes >= store.reserve_bytes:
        batch = [b"%08d" % number for number in range(len(keys), len(keys) + MIB // 2 // value_bytes)]
        commit(store, dict.fromkeys(batch, b"v" * value_bytes))
        keys += batch
    return keys


@pytest.mark.slow
@pytest.mark.parametrize("value_bytes", [200, 100_000])
def test_a_full_volume_can_be_compacted_after_rows_are_deleted(value_bytes: int, quick_path: Path) -> None:
    """The live rows are larger than the free disk space, so the copy needs the blocks of the free pages."""
    with (
        small_disk(quick_path / "disk", "40m") as disk,
        closing(LmdbStateStore.open(disk / "state", reserve_bytes=4 * MIB)) as store,
    ):
        keys = fill_volume(store, value_bytes)
        with pytest.raises(StorageFull, match=r"needs up to \d+ MiB.*free \d+ MiB"):
            compact(store)
        doomed = [key for number, key in enumerate(keys) if number % 9 >= 2]
        for first in range(0, len(doomed), 1024):
            commit(store, dict.fromkeys(doomed[first : first + 1024]))
        assert store.available_bytes > 1.25 * store.reserve_bytes
        commit(store, {b"new": bytes(2000)})
        compact(store)
        rows = list(store.scan(b"", None))
        assert len(rows) == len(keys) - len(doomed) + 1
        assert (disk / "state" / "data.mdb").stat().st_size < 1.25 * sum(len(key + value) for key, value in rows)
        assert sorted(os.listdir(disk / "state")) == ["data.mdb", "lock.mdb"]


def test_free_pages_are_reused_when_the_disk_is_full(quick_path: Path) -> None:
    with small_disk(quick_path / "disk", "24m") as disk, closing(LmdbStateStore.open(disk / "state")) as store:
        commit(store, {b"%d" % number: bytes(MIB) for number in range(10)})
        with suppress(OSError):
            (disk / "other").write_bytes(bytes(24 * MIB))
        commit(store, {b"%d" % number: None for number in range(10)})
        commit(store, {b"new %d" % number: bytes(MIB) for number in range(12)})  # the estimate is 24 MiB
        assert len(list(store.scan(b"", None))) == 12


def test_a_refused_flush_succeeds_after_its_large_rows_are_deleted(quick_path: Path) -> None:
    with small_disk(quick_path / "disk", "8m") as disk, closing(LmdbStateStore.open(disk / "state")) as store:
        store.put_record(b"session", b"1")
        with pytest.raises(StorageFull):
            commit(store, {b"small": b"1", **{b"%d" % number: bytes(MIB) for number in range(9)}})
        store.write({b"%d" % number: None for number in range(9)})
        store.merge_refused_flush()
        commit(store, {})
        assert (list(store.scan(b"", None)), store.get_record(b"session")) == ([(b"small", b"1")], b"1")


def test_closing_during_a_compaction_reallocates_the_freed_blocks(quick_path: Path) -> None:
    with small_disk(quick_path / "disk", "24m") as disk:
        data_path = disk / "state" / "data.mdb"
        with closing(LmdbStateStore.open(disk / "state", reserve_bytes=4 * MIB)) as store:
            keys = fill_volume(store, 100_000)
            commit(store, dict.fromkeys(keys[70:]))
            store.compact_step()
            assert data_path.stat().st_blocks * 512 < store.file_bytes // 2
        assert data_path.stat().st_blocks * 512 >= data_path.stat().st_size
        with closing(LmdbStateStore.open(disk / "state")) as store:
            assert [key for key, _value in store.scan(b"", None)] == keys[:70]


@pytest.mark.slow
def test_a_stalled_reader_is_reported_and_detached(quick_path: Path) -> None:
    with closing(LmdbStateStore.open(quick_path / "state")) as store:
        commit(store, {b"key": b"old"})
        with reader_process(quick_path / "state") as reader:
            while not store.is_bloated_by_reader:
                commit(store, {b"key": bytes(MIB)})
                assert store.file_bytes < 100 * MIB
            assert store.long_reader is not None
            assert (store.long_reader.pid, store.spare_bytes < 16 * MIB) == (reader.pid, True)
            compact(store)
            for _ in range(20):
                commit(store, {b"key": bytes(MIB)})
            assert store.file_bytes < 16 * MIB
            reader.communicate("\n")
        assert reader.returncode == 0


@pytest.mark.slow
def test_free_pages_of_the_state_count_towards_the_reserve_of_the_log(quick_path: Path) -> None:
    limits = LogLimits(reserve_bytes=16 * MIB, journal=False)
    with small_disk(quick_path / "disk", "48m") as disk:
        with opened(disk / "node", limits):
            pass
        with (
            closing(open_directory(disk / "node")) as directory,
            closing(directory.open_log(limits)) as log,
            closing(directory.open_state(limits)) as state,
        ):
            keys = fill_volume(state, 100_000)
            commit(state, {b"more": bytes(MIB)})
            assert (log.is_nearly_full(), log.is_exhausted()) == (True, False)
            commit(state, dict.fromkeys(keys))
            assert not log.is_nearly_full()


def crash_everywhere(folder: Path) -> int:
    """Kill a compaction before each of its file system calls in turn, check the node, and return the count."""

    def deadly(call: Callable[..., Any]) -> Callable[..., Any]:
        return lambda *arguments, **named: os._exit(9) if next(calls) == point else call(*arguments, **named)

    for point in itertools.count():  # noqa: B007 - the patched calls read it
        path, calls = folder / "node", itertools.count()
        make_node(path)
        if (child := os.fork()) == 0:
            for name in ("fsync", "replace", "rename", "unlink", "mkdir", "rmdir", "ftruncate", "posix_fallocate"):
                setattr(os, name, deadly(getattr(os, name)))
            compact_directory(path)
            os._exit(0)
        code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        assert code in (0, 9), code
        check_node(path)
        subprocess.run(["rm", "-r", path], check=True)
        if code == 0:
            break
    return point


@pytest.mark.long
@pytest.mark.timeout(1200)
def test_a_crash_at_any_step_loses_nothing(quick_path: Path) -> None:
    program = f"from {__name__} import *; print(crash_everywhere(Path({str(quick_path)!r})))"
    done = subprocess.run([sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    assert int(done.stdout) > 30
