"""The undo log of unverified slots gives exactly the state after the last verified slot."""

from __future__ import annotations

import random
from contextlib import closing
from pathlib import Path

import pytest

from replog.apply.deploys.versions import read_versions
from replog.apply.execution.snapshots import Snapshots
from replog.paxos.ballot import Slot
from replog.storage.state.lmdb_store import LmdbStateStore

KEYS = [b"%d" % number for number in range(8)]


@pytest.mark.parametrize("seed", range(3))
def test_a_stale_read_sees_the_state_after_the_last_verified_slot(seed: int, tmp_path: Path) -> None:
    draw = random.Random(seed)
    states: list[dict[bytes, bytes | None]] = [{}]
    verified = 0
    with closing(LmdbStateStore.open(tmp_path / "state")) as store:
        snapshots = Snapshots(store)
        unverified = snapshots.unverified
        for slot in range(1, 40):
            unverified.begin(slot, read_versions(store))
            states.append(dict(states[-1]))
            for _ in range(2):
                writes = {key: draw.choice((None, draw.randbytes(2))) for key in draw.sample(KEYS, 2)}
                snapshots.before_write(writes)
                store.write(writes)
                states[-1] |= writes
            if draw.random() < 0.2:  # a sole voter flushes slots before they are verified
                unverified.load_from_disk(after=verified)
                store.begin_flush(Slot(slot), ())
                store.flush()
                store.end_flush()
            if draw.random() < 0.5:
                expected = sorted((key, value) for key, value in states[verified].items() if value is not None)
                assert list(unverified.state_before().scan(b"", None)) == expected
                long_query = snapshots.open(is_verified=True)
                assert long_query.get_all(KEYS) == [states[verified].get(key) for key in KEYS]
                snapshots.close(long_query)
            verified = draw.randint(verified, slot)
            unverified.forget_through(verified)
