"""The undo log of uncommitted slots gives exactly the state after the last committed slot."""

import random
from contextlib import closing
from pathlib import Path

import pytest

from replog.apply.deploys.versions import read_versions
from replog.apply.execution.snapshots import Snapshots
from replog.paxos.ballot import Slot
from replog.storage.state.lmdb_store import LmdbStateStore
from replog.storage.state.memory_store import MemoryStateStore
from tests.unit.storage.state_cases import DISKS

KEYS = [b"%d" % number for number in range(8)]


@pytest.mark.parametrize("seed", range(3))
def test_a_stale_read_sees_the_state_after_the_last_committed_slot(seed: int, tmp_path: Path) -> None:
    draw = random.Random(seed)
    states: list[dict[bytes, bytes | None]] = [{}]
    committed = 0
    with closing(LmdbStateStore.open(tmp_path / "state")) as store:
        snapshots = Snapshots(store)
        uncommitted = snapshots.uncommitted
        for slot in range(1, 40):
            uncommitted.begin(slot, read_versions(store))
            states.append(dict(states[-1]))
            for _ in range(2):
                writes = {key: draw.choice((None, draw.randbytes(2))) for key in draw.sample(KEYS, 2)}
                snapshots.before_write(writes)
                store.write(writes)
                states[-1] |= writes
            if slot == committed + 1 and draw.random() < 0.5:
                committed = slot
                uncommitted.forget_through(committed)
                store.begin_flush(Slot(slot), ())
                store.flush()
                store.end_flush()
                continue
            if draw.random() < 0.5:
                expected = sorted((key, value) for key, value in states[committed].items() if value is not None)
                assert list(uncommitted.state_before().scan(b"", None)) == expected
                long_query = snapshots.open(is_committed=True)
                assert long_query.get_all(KEYS) == [states[committed].get(key) for key in KEYS]
                snapshots.close(long_query)
            committed = draw.randint(committed, slot)
            uncommitted.forget_through(committed)


@pytest.mark.parametrize("kind", sorted(DISKS))
def test_a_write_during_a_flush_saves_the_newest_buffered_value(kind: str, tmp_path: Path) -> None:
    with closing(DISKS[kind](tmp_path / "state")) as disk:
        store = disk.store
        store.write({b"changed": b"frozen", b"deleted": b"frozen", b"kept": b"frozen"})
        store.begin_flush(Slot(1))
        store.write({b"changed": b"newer", b"deleted": None})
        snapshots = Snapshots(store)
        snapshots.uncommitted.begin(3, read_versions(store))
        writes = dict.fromkeys((b"changed", b"deleted", b"kept"), b"uncommitted")
        snapshots.before_write(writes)
        store.write(writes)
        assert snapshots.uncommitted.state_before().get_all(list(writes)) == [b"newer", None, b"frozen"]


def test_a_record_that_a_slot_writes_twice_is_restored_to_its_value_before_the_slot() -> None:
    store = MemoryStateStore()
    store.put_record(b"old", b"committed")
    uncommitted = Snapshots(store).uncommitted
    uncommitted.begin(2, read_versions(store))
    for value in (b"first", b"second"):
        uncommitted.put_record(b"old", value)
        uncommitted.put_record(b"new", value)
    before = uncommitted.state_before()
    assert (before.get_record(b"old"), before.get_record(b"new")) == (b"committed", None)


def test_a_record_that_a_slot_deletes_and_adds_again_is_restored_to_its_value_before_the_slot() -> None:
    """A timer that replaces one with the same name does that."""
    store = MemoryStateStore()
    store.put_record(b"old", b"committed")
    uncommitted = Snapshots(store).uncommitted
    uncommitted.begin(2, read_versions(store))
    uncommitted.put_record(b"old", None)
    uncommitted.add_records({b"old": b"added", b"new": b"added"})
    assert list(uncommitted.state_before().scan_records(b"")) == [(b"old", b"committed")]
