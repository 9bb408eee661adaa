"""A state on a full disk can still be sent as a snapshot, because it may be the only copy."""

from contextlib import closing, suppress
from pathlib import Path

import pytest

from replog.errors import StorageFull
from replog.paxos.ballot import Slot
from replog.storage.state.lmdb_store import LmdbStateStore
from tests.system.storage.helpers import small_disk


@pytest.mark.slow
def test_a_snapshot_stays_readable_while_flushes_fail_on_a_full_disk(quick_path: Path) -> None:
    """A snapshot stays readable while flushes fail on a full disk, and the flush succeeds once space is freed."""
    with small_disk(quick_path / "disk", "160m") as disk, closing(LmdbStateStore.open(disk / "state")) as store:
        store.write({b"key": b"durable"})
        store.begin_flush(Slot(1))
        store.flush()
        store.end_flush()
        with suppress(OSError), (disk / "ballast").open("wb") as ballast:
            while True:
                ballast.write(bytes(2**20))
        store.write({b"%d" % number: bytes(2**20) for number in range(20)})
        store.begin_flush(Slot(2))
        with pytest.raises(StorageFull):
            store.flush()
        with closing(store.open_snapshot()) as snapshot:
            with pytest.raises(StorageFull):
                store.flush()
            data, is_last = snapshot.read(0, 2**20)
            assert (snapshot.applied_through, b"durable" in data, is_last) == (1, True, True)
        (disk / "ballast").unlink()
        store.flush()
        assert store.durable_through == 2
