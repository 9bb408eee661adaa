"""The state's memory map doubles, because each remapping locks out reads."""

import errno
from contextlib import closing
from itertools import pairwise

import pytest

from replog.storage.lmdb import environment as lmdb_environment
from replog.storage.state import environment, lmdb_store
from replog.storage.state.lmdb_store import LmdbStateStore
from tests.unit.storage.page_size import PAGE_BYTES
from tests.unit.storage.state_cases import flush

STEP_BYTES = 16 * PAGE_BYTES


@pytest.mark.slow
def test_the_map_doubles_when_it_is_full_and_opens_at_twice_the_file(tmp_path):
    sizes = set()
    with closing(LmdbStateStore.open(tmp_path, map_step_bytes=STEP_BYTES)) as store:
        for slot in range(1, 25):
            store.write({b"%02d/%d" % (slot, key): bytes(4000) for key in range(100)})
            flush(store, slot)
            sizes.add(store._environment._env.info()["map_size"])
    growths = [after / before for before, after in pairwise(sorted(sizes))]
    assert growths[-1] > 1.5, growths
    file_bytes = (tmp_path / "data.mdb").stat().st_size
    with closing(LmdbStateStore.open(tmp_path, map_step_bytes=STEP_BYTES)) as store:
        assert store._environment._env.info()["map_size"] >= 2 * file_bytes


def map_bytes(store):
    return store._environment._env.info()["map_size"]


def test_snapshots_of_a_growing_state_remap_it_once_for_each_doubling_and_not_after_a_start(tmp_path, monkeypatch):
    monkeypatch.setattr(lmdb_store, "_SNAPSHOT_HEADROOM_BYTES", 0)
    monkeypatch.setattr(environment, "_LARGE_STATE_BYTES", 0)
    sizes = set()
    with closing(LmdbStateStore.open(tmp_path, map_step_bytes=STEP_BYTES)) as store:
        for slot in range(1, 17):
            store.write({b"%02d/%d" % (slot, key): bytes(4000) for key in range(100)})
            flush(store, slot)
            (store.open_snapshot() if slot % 2 else store.open_range(b"", None)).close()
            sizes.add(map_bytes(store))
    assert len(sizes) <= 4
    with closing(LmdbStateStore.open(tmp_path, map_step_bytes=STEP_BYTES)) as store:
        before = map_bytes(store)
        store.write({b"new/%d" % key: bytes(4000) for key in range(500)})
        flush(store, 17)
        store.open_snapshot().close()
        assert map_bytes(store) == before


@pytest.mark.parametrize(("free_gib", "map_gib"), [(13, 12), (11, 4), (5, 4), (3, 2)])
def test_a_snapshot_takes_no_spare_room_from_a_limited_address_space(tmp_path, monkeypatch, free_gib, map_gib):
    def probe(size):
        if size > free_gib * 2**30:
            raise OSError(errno.ENOMEM, "Cannot allocate memory")

    monkeypatch.setattr(lmdb_environment, "_probe_address_space", probe)
    with closing(LmdbStateStore.open(tmp_path, map_step_bytes=STEP_BYTES)) as store:
        store.open_snapshot().close()
        assert map_bytes(store) // 2**30 == map_gib
