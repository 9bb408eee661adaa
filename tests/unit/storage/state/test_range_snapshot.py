"""A snapshot of a key range shows one moment of the state, including the changes that were not flushed by then."""

import random
from collections.abc import Iterator
from pathlib import Path

import pytest

from replog.paxos.ballot import Slot
from replog.storage.state.interface import StateStore
from replog.storage.state.lmdb_store import LmdbStateStore
from tests.unit.storage.state_cases import DISKS, flush


@pytest.fixture(params=sorted(DISKS))
def store(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[StateStore]:
    disk = DISKS[request.param](tmp_path / "state")
    yield disk.store
    disk.close()


def scramble(store: StateStore, rng: random.Random) -> None:
    store.write({b"%03d" % rng.randrange(400): rng.choice((None, rng.randbytes(8), b"")) for _ in range(200)})


@pytest.mark.parametrize("is_committed", [False, True])
def test_later_writes_and_flushes_do_not_change_the_snapshot(store: StateStore, is_committed: bool) -> None:
    rng = random.Random(1)
    scramble(store, rng)
    flush(store, 1)
    scramble(store, rng)
    store.begin_flush(Slot(2))
    if is_committed:
        store.flush()
    scramble(store, rng)
    expected = list(store.scan(b"1", b"3"))
    snapshot = store.open_range(b"1", b"3")
    assert snapshot is not None
    rows = snapshot.rows()
    first = next(rows)
    store.flush()
    store.end_flush()
    for slot in range(3, 6):
        scramble(store, rng)
        flush(store, slot)
    assert [first, *rows] == expected != list(store.scan(b"1", b"3"))
    snapshot.close()
    snapshot.close()


def test_opening_does_not_wait_for_a_flush_that_is_writing(tmp_path: Path) -> None:
    store = LmdbStateStore.open(tmp_path / "state")
    opened: list[object] = []
    store._environment.transact(0, lambda _transaction: opened.append(store.open_range(b"", None)))
    assert opened == [None]
    assert store.open_range(b"", None) is not None
    store.close()
