"""The state's memory map doubles, because each remapping locks out reads."""

from __future__ import annotations

from contextlib import closing
from itertools import pairwise

from replog.storage.state.lmdb_store import LmdbStateStore
from tests.unit.storage.state_cases import flush

STEP_BYTES = 2**16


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
