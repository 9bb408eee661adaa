"""Counts through the cache of verified keys agree with a dictionary, and the cache stays within its memory."""

import tracemalloc
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from random import Random

import pytest

from replog.apply.execution.snapshots import Snapshot, Snapshots, SnapshotView
from replog.apply.execution.state_access import Reader
from replog.apply.execution.suspendable_call import SuspendableCall
from replog.errors import Damaged
from replog.storage.state import counted_keys
from replog.storage.state.environment import StateEnvironment
from replog.storage.state.lmdb_store import LmdbStateStore
from tests.unit.seeds import long_except
from tests.unit.storage.state_cases import STEP_BYTES, fill, flush, transfer

from .test_corruption import flip_row, scrubbed


@pytest.fixture
def store(tmp_path: Path) -> Iterator[LmdbStateStore]:
    with closing(LmdbStateStore.open(tmp_path / "state", map_step_bytes=STEP_BYTES)) as opened:
        yield opened


@pytest.fixture
def read_keys(monkeypatch: pytest.MonkeyPatch) -> list[bytes]:
    """Collect the keys that counts read from the file."""
    found: list[bytes] = []
    read = StateEnvironment.keys

    def collecting(*arguments):
        rows, bound = read(*arguments)
        found.extend(key for key, _ in rows)
        return rows, bound

    monkeypatch.setattr(StateEnvironment, "keys", collecting)
    return found


def limit_memory(monkeypatch: pytest.MonkeyPatch, bytes_max: int) -> None:
    monkeypatch.setattr(counted_keys, "COUNTED_KEYS_BYTES_MAX", bytes_max)
    monkeypatch.setattr(counted_keys, "_REFUSED_BYTES_MAX", 4 * bytes_max)


class Model:
    """A store, the keys that it must have, and the counts that are suspended in their own threads."""

    def __init__(self, store: LmdbStateStore, random: Random) -> None:
        self.store = store
        self.random = random
        self.all_keys = sorted(b"%d" % number for number in range(random.choice([30, 400])))
        self.keys: set[bytes] = set()
        self.snapshots = Snapshots(store)
        self.suspended: list[tuple[SuspendableCall[int], Snapshot, int]] = []
        self.slot = 0
        self.phase = "idle"

    def write(self) -> None:
        random = self.random
        size = random.choice([1, 1, 5, 30])
        first = random.randrange(len(self.all_keys))
        chosen = random.choice([self.all_keys[first : first + 5 * size], random.sample(self.all_keys, size)])
        deleted_share = random.choice([0, 0, 0.3, 1])
        changes = {key: None if random.random() < deleted_share else b"v" for key in chosen}
        self.snapshots.before_write(changes)
        self.store.write(changes)
        self.keys.difference_update(changes)
        self.keys.update(key for key, value in changes.items() if value)

    def advance_flush(self) -> None:
        if self.phase == "idle":
            self.slot += 1
            self.store.begin_flush(self.slot)
            self.phase = "begun"
        elif self.phase == "committed":
            self.store.end_flush()
            self.phase = "idle"
        elif self.random.random() < 0.1:
            self.store.merge_refused_flush()
            self.phase = "idle"
        else:
            self.store.flush()
            self.phase = "committed"

    def some_range(self) -> tuple[bytes, bytes | None, int]:
        """Return the bounds of a random range, and the number of its keys."""
        bounds = [self.random.choice(self.all_keys) + self.random.choice([b"", b"\0", b"5"]) for _ in range(2)]
        start, stop = self.random.choice([sorted(bounds)] * 4 + [bounds, (b"", b"z"), (bounds[0], None)])
        return start, stop, sum(start <= key and (stop is None or key < stop) for key in self.keys)

    def count(self) -> None:
        start, stop, expected = self.some_range()
        assert Reader(self.store).count(b"", start, stop) == expected

    def begin_long_count(self) -> None:
        start, stop, expected = self.some_range()
        snapshot = self.snapshots.open()
        view = SnapshotView(snapshot, lambda: call.suspend(), 1)
        call = SuspendableCall("count", partial(view.count, b"", start, stop))
        self.suspended.append((call, snapshot, expected))

    def resume_long_counts(self) -> None:
        for entry in list(self.suspended):
            call, snapshot, expected = entry
            found = call.resume()
            if found is not None:
                self.suspended.remove(entry)
                self.snapshots.close(snapshot)
                assert found == expected

    def erase(self) -> None:
        """Replace the file with a compacted copy, as an erasure does."""
        while not self.store.compact_step().is_done:
            self.count()


@pytest.mark.slow
@pytest.mark.parametrize("seed", long_except(range(40), range(4)))
def test_counts_match_a_set_of_keys(store: LmdbStateStore, monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    if seed % 2:  # reach every limit
        limit_memory(monkeypatch, 30_000)
        monkeypatch.setattr(counted_keys, "_FLUSHED_KEYS_MAX", 100)
        monkeypatch.setattr(counted_keys, "_BLOCK_ROWS_MAX", 50)
    model = Model(store, Random(seed))
    weights = {
        model.write: 30,
        model.advance_flush: 30,
        model.count: 60,
        model.begin_long_count: 5,
        model.resume_long_counts: 10,
        model.erase: 1,
    }
    try:
        for step in model.random.choices(list(weights), list(weights.values()), k=500):
            step()
        while model.suspended:
            model.resume_long_counts()
    finally:
        for call, _, _ in model.suspended:
            call.cancel()


def test_a_count_reads_each_row_once_across_small_flushes(store: LmdbStateStore, read_keys: list[bytes]) -> None:
    fill(store, 300, 1)
    assert Reader(store).count(b"row/") == len(read_keys) == 300
    store.write({b"row/00000007": None, b"row/00000008": b"changed", b"row/new": b"", b"row/newer": b"", b"x": b""})
    flush(store, 2)
    assert Reader(store).count(b"row/") == 301
    assert Reader(store).count(b"row/", b"row/00000005", b"row/00000100") == 94
    assert len(read_keys) == 300


def test_a_large_flush_empties_the_cache(store: LmdbStateStore) -> None:
    assert Reader(store).count(b"row/") == 0
    fill(store, 3000, 1, value_bytes=1)
    assert Reader(store).count(b"row/") == 3000


def test_an_installed_snapshot_replaces_the_cached_keys(store: LmdbStateStore) -> None:
    fill(store, 10, 1)
    with closing(store.open_snapshot()) as snapshot:
        fill(store, 20, 2)
        assert Reader(store).count(b"row/") == 20
        transfer(snapshot, store)
    store.finish_install(1)
    assert Reader(store).count(b"row/") == 10


def test_a_corrupt_row_is_never_cached(store: LmdbStateStore, tmp_path: Path) -> None:
    fill(store, 300, 1)
    key = flip_row(tmp_path / "state", 200)
    assert Reader(store).count(b"row/", stop=key) == 200
    for _ in range(2):
        with pytest.raises(Damaged):
            Reader(store).count(b"row/")


def test_corruption_after_a_count_changes_no_count_and_is_still_found(store: LmdbStateStore, tmp_path: Path) -> None:
    fill(store, 300, 1)
    assert Reader(store).count(b"row/") == 300
    key = flip_row(tmp_path / "state", 200)
    assert Reader(store).count(b"row/") == 300
    assert len(scrubbed(store)[0]) == 1
    with pytest.raises(Damaged):
        store.get(key)


def test_a_full_cache_keeps_its_keys_and_later_follows_the_workload(
    store: LmdbStateStore, monkeypatch: pytest.MonkeyPatch, read_keys: list[bytes]
) -> None:
    limit_memory(monkeypatch, 8_000)
    fill(store, 60, 1)
    count_lower = partial(Reader(store).count, b"row/", None, b"row/00000030")
    count_upper = partial(Reader(store).count, b"row/", b"row/00000030", None)
    assert [count_lower(), count_upper(), count_lower(), count_upper()] == [30] * 4
    assert len(read_keys) == 90
    assert [count_upper() for _ in range(5)] == [30] * 5
    read_keys.clear()
    assert count_upper() == 30
    assert not read_keys


@pytest.mark.slow
@pytest.mark.parametrize("filled_by", ["one count", "many counts", "flushes"])
def test_the_cache_stays_within_its_memory(
    store: LmdbStateStore, monkeypatch: pytest.MonkeyPatch, filled_by: str
) -> None:
    """Long keys come between short ones, so that no single key shows their size."""
    bytes_max = 200_000
    monkeypatch.setattr(counted_keys, "COUNTED_KEYS_BYTES_MAX", bytes_max)

    def write_keys(first: int) -> None:
        store.write({b"row/%05d" % number + bytes(number % 3 * 240): b"" for number in range(first, first + 500)})
        flush(store, 1 + first)

    tracemalloc.start()
    try:
        if filled_by == "flushes":
            assert Reader(store).count(b"row/") == 0
        held_bytes = []
        for first in range(0, 2000, 500):
            write_keys(first)
            if filled_by == "one count":
                assert Reader(store).count(b"row/", b"row/%05d" % first, b"row/%05d" % (first + 500)) == 500
            if filled_by == "many counts":
                for number in range(first, first + 500):
                    assert Reader(store).count(b"row/%05d" % number) == 1
            held_bytes.append(tracemalloc.get_traced_memory()[0])
    finally:
        tracemalloc.stop()
    assert max(held_bytes) < 1.25 * bytes_max  # Python keeps some freed objects for reuse
