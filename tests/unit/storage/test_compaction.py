"""Returning disk space: compaction of the state and the log, on full volumes, beside readers and through crashes."""

from __future__ import annotations

import itertools
import os
import random
import subprocess
import sys
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import pytest

from replog.backup.offline_compaction import compact_directory
from replog.errors import Damaged, Refused, StorageFull
from replog.paxos.ballot import Slot
from replog.paxos.effects import LogWrite
from replog.storage.datadir.inspection import verify
from replog.storage.datadir.layout import open_directory
from replog.storage.log.lmdb_store import LmdbLogStore
from replog.storage.log.space import LogLimits
from replog.storage.state import compaction
from replog.storage.state.lmdb_store import LmdbStateStore
from tests.system.faults.directories import ROOT
from tests.unit.storage.log.test_space import BALLOT, opened, record, small_disk
from tests.unit.storage.state.test_lmdb_store import reader_process

MIB = 2**20
Rows = dict[bytes, bytes | None]


def commit(store: LmdbStateStore, changes: Rows) -> None:
    store.write(changes)
    store.begin_flush(Slot(store.durable_through + 1))
    store.flush()
    store.end_flush()


def compact(store: LmdbStateStore) -> None:
    while not store.compact_step().is_done:
        pass


def fill_volume(store: LmdbStateStore, value_bytes: int) -> list[bytes]:
    """Store rows until the room is below the reserve, and return their keys."""
    keys: list[bytes] = []
    while store.available_bytes >= store.reserve_bytes:
        batch = [b"%08d" % number for number in range(len(keys), len(keys) + MIB // 2 // value_bytes)]
        commit(store, dict.fromkeys(batch, b"v" * value_bytes))
        keys += batch
    return keys


@pytest.mark.parametrize("seed", range(3))
def test_flushes_between_compaction_steps_are_included_in_the_copy(
    seed: int, quick_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(compaction, "STEP_ROWS", 10)
    chance, model, records = random.Random(seed), Rows(), Rows()
    keys = [bytes([byte]) * size for byte in (*range(0, 255, 5), 255) for size in (1, 2, 511)]
    with closing(LmdbStateStore.open(quick_path / "state")) as store:

        def change(count: int) -> None:
            rows = {key: chance.choice((None, b"", chance.randbytes(5000))) for key in chance.sample(keys, count)}
            for key in chance.sample(keys, count):
                store.put_record(key, value := chance.choice((None, chance.randbytes(9))))
                records[key] = value
            commit(store, rows)
            model.update(rows)

        change(len(keys))
        while not store.compact_step().is_done:
            change(20)
        durable_through = store.durable_through
    with closing(LmdbStateStore.open(quick_path / "state")) as store:
        assert dict(store.scan(b"", None)) == {key: value for key, value in model.items() if value is not None}
        assert dict(store.scan_records(b"")) == {key: value for key, value in records.items() if value is not None}
        assert store.durable_through == durable_through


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


def test_compaction_waits_for_open_snapshots(quick_path: Path) -> None:
    with closing(LmdbStateStore.open(quick_path / "state")) as store:
        commit(store, {b"key": b"value"})
        with closing(store.open_snapshot()) as snapshot:
            assert [store.compact_step().is_waiting for _ in range(4)] == [False, False, True, True]
            assert b"value" in snapshot.read(0, MIB)[0]
        assert store.compact_step().is_done


def test_compaction_fails_on_a_corrupt_row(quick_path: Path) -> None:
    with closing(LmdbStateStore.open(quick_path / "state")) as store:
        commit(store, {b"key": b"a recognisable value"})
        with (quick_path / "state" / "data.mdb").open("r+b") as file:
            file.seek(file.read().index(b"recognisable"))
            file.write(b"R")
        with pytest.raises(Damaged):
            compact(store)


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


def test_a_reader_that_grows_the_log_is_reported(quick_path: Path) -> None:
    with opened(quick_path / "node", LogLimits(journal=False)) as log:
        assert isinstance(log.log, LmdbLogStore)
        with log.log._env.begin():
            for slot in range(1, 20):
                log.write([LogWrite(BALLOT, (record(slot, MIB),), Slot(slot), None)])
                log.compact(Slot(slot), slots_max=1)
                log.is_nearly_full()
            reader = log.long_reader
        assert reader is not None
        assert (reader.is_reported, reader.is_other_process) == (True, False)
        log.is_nearly_full()
        assert log.long_reader is None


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


# --- a whole directory ---

SLOTS, KEPT_ROWS = 8, {b"%d" % number: b"v" * 100_000 for number in range(5)}


def make_node(path: Path) -> None:
    """Create a node whose log and state are mostly free pages, with one slot that the state lacks."""
    with opened(path, LogLimits(journal=False)) as log, closing(LmdbStateStore.open(path / "state")) as state:
        log.write([LogWrite(BALLOT, tuple(record(slot, MIB) for slot in range(1, SLOTS + 1)), Slot(SLOTS - 1), None)])
        commit(state, {**KEPT_ROWS, b"gone": bytes(3 * MIB)})
        while state.durable_through < SLOTS - 1:
            commit(state, {b"gone": None})


def check_node(path: Path) -> None:
    assert not verify(path).findings
    with opened(path, LogLimits(journal=False)) as log, closing(LmdbStateStore.open(path / "state")) as state:
        recovered = log.recover()
        assert (recovered.promise, recovered.accepted) == (BALLOT, (record(SLOTS, MIB),))
        assert (dict(state.scan(b"", None)), state.durable_through) == (KEPT_ROWS, SLOTS - 1)
    assert not list(path.glob("*/compacting"))
    assert (path / "origin").exists()


def test_a_stopped_node_is_compacted(quick_path: Path) -> None:
    make_node(quick_path / "node")
    with closing(open_directory(quick_path / "node")), pytest.raises(Refused):
        compact_directory(quick_path / "node")
    result = compact_directory(quick_path / "node")
    assert (result.problems, result.state_bytes < MIB, result.log_bytes < 5 * MIB) == ([], True, True)
    check_node(quick_path / "node")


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
