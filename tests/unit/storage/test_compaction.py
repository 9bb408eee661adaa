"""Returning disk space: compaction of the state and the log, on full volumes, beside readers and through crashes."""

import random
from contextlib import closing
from pathlib import Path

import pytest

from replog.errors import Damaged, Refused
from replog.operations.backup.offline_compaction import compact_directory
from replog.paxos.ballot import Slot
from replog.paxos.effects import LogWrite
from replog.storage.datadir.inspection import verify
from replog.storage.datadir.layout import open_directory
from replog.storage.log.lmdb_store import LmdbLogStore
from replog.storage.log.space import LogLimits
from replog.storage.state import compaction
from replog.storage.state.lmdb_store import LmdbStateStore
from tests.unit.storage.log.test_space import BALLOT, opened, record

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


@pytest.mark.slow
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


@pytest.mark.slow
def test_a_stopped_node_is_compacted(quick_path: Path) -> None:
    make_node(quick_path / "node")
    with closing(open_directory(quick_path / "node")), pytest.raises(Refused):
        compact_directory(quick_path / "node")
    result = compact_directory(quick_path / "node")
    assert (result.problems, result.state_bytes < MIB, result.log_bytes < 5 * MIB) == ([], True, True)
    check_node(quick_path / "node")
