"""Counts from the headers of the leaves agree with a set of keys, and a corrupt file never gives a wrong one."""

from collections.abc import Iterator
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from random import Random

import pytest

from replog.apply.execution.snapshots import Snapshot, Snapshots, SnapshotView
from replog.apply.execution.state_access import Reader, StagedState
from replog.apply.execution.suspendable_call import SuspendableCall
from replog.errors import Damaged
from replog.storage.lmdb.leaf_count import LeafCounter
from replog.storage.lmdb.meta_pages import PAGE_HEADER
from replog.storage.state import environment, lmdb_store
from replog.storage.state.lmdb_store import LmdbStateStore
from replog.storage.state.row_checksums import DATA, is_sound
from tests.unit.seeds import long_except
from tests.unit.storage.state_cases import STEP_BYTES, fill, flush, transfer


@pytest.fixture
def store(tmp_path: Path) -> Iterator[LmdbStateStore]:
    with closing(LmdbStateStore.open(tmp_path / "state", map_step_bytes=STEP_BYTES)) as opened:
        yield opened


class Model:
    """A store, the keys that it must have, and the counts that are suspended in their own threads."""

    def __init__(self, store: LmdbStateStore, random: Random) -> None:
        self.store = store
        self.random = random
        self.all_keys = sorted((b"%d" % number).ljust(400) for number in range(random.choice([30, 400])))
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
        value = random.choice([b"v", b"v", b"v" * 5000])
        changes = {key: None if random.random() < deleted_share else value for key in chosen}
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

    def count_in_command(self) -> None:
        state, keys = StagedState(self.store), set(self.keys)
        state.begin()
        for key in self.random.sample(self.all_keys, 20):
            if self.random.random() < 0.5:
                state.put(key, b"")
                keys.add(key)
            else:
                state.delete(key)
                keys.discard(key)
            if self.random.random() < 0.2:
                assert state.count(b"") == len(keys)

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
        monkeypatch.setattr(environment, "_ROWS_S", 0)
        monkeypatch.setattr(environment, "_COVERED_ROWS_PER_CLOCK_CHECK", 3)
        monkeypatch.setattr(lmdb_store, "_COUNTED_CHANGES_MAX", 7)
    model = Model(store, Random(seed))
    weights = {
        model.write: 30,
        model.advance_flush: 30,
        model.count: 60,
        model.count_in_command: 5,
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


def test_an_installed_snapshot_replaces_the_cached_counts(store: LmdbStateStore) -> None:
    fill(store, 300, 1)
    with closing(store.open_snapshot()) as snapshot:
        fill(store, 600, 2)
        assert Reader(store).count(b"row/") == 600
        transfer(snapshot, store)
    store.finish_install(1)
    assert Reader(store).count(b"row/") == 300


def test_a_count_in_a_deep_tree_may_stop_before_any_page(store: LmdbStateStore) -> None:
    keys = [(b"%04d" % number).ljust(500) for number in range(1500)]
    store.write(dict.fromkeys(keys, b"v"))
    flush(store, 1)
    Reader(store).count(b"")
    (used,) = store._environment._page_counts.values()
    assert used._tree.depth >= 4
    random = Random(0)
    for _ in range(20):
        first, end = sorted(random.sample(range(len(keys)), 2))
        counter = LeafCounter(used._read, used._page_size, used._tree, partial(is_sound, DATA))
        total, rest = 0, keys[first]
        while rest is not None:
            count, rest = counter.count(rest, keys[end], lambda: random.random() < 0.1)
            total += count
        assert total == end - first


def test_a_count_may_begin_at_the_only_large_row(store: LmdbStateStore) -> None:
    store.write({b"a": b"", b"b": bytes(5000), b"c": b""})
    flush(store, 1)
    assert Reader(store).count(b"", b"b") == 2


class CorruptFile:
    """A copy of a state file in memory, whose tree has three levels, large rows, and leftovers of deleted rows."""

    def __init__(self, store: LmdbStateStore, random: Random) -> None:
        keys = [(b"%04d" % number).ljust(random.choice([119, 240]), b".") for number in range(0, 1600, 2)]
        values = [b""] * 30 + [bytes(5000)]
        store.write({key: random.choice(values) for key in keys})
        flush(store, 1)
        self.keys = sorted(random.sample(keys, 600))
        store.write(dict.fromkeys(set(keys) - set(self.keys)))
        flush(store, 2)
        Reader(store).count(b"")
        (counter,) = store._environment._page_counts.values()
        self.tree, self.page_size = counter._tree, counter._page_size
        assert self.tree.depth == 3
        self.data = bytearray(store._environment.data_path.read_bytes())
        self.read_pages: set[int] = set()

    def read(self, offset: int, length: int) -> bytes:
        self.read_pages.update(range(offset, offset + length, self.page_size))
        return bytes(self.data[offset : offset + length])

    def count(self, start: bytes, stop: bytes, *, is_late: bool) -> int:
        counter = LeafCounter(self.read, self.page_size, self.tree, partial(is_sound, DATA))
        total, rest = counter.count(start, stop, lambda: is_late)
        while rest is not None:
            count, rest = counter.count(rest, stop, lambda: is_late)
            total += count
        return total

    def structure_of(self, page: int) -> list[int]:
        """Return the places of a page's header and offsets, and of the header and first key bytes of each record."""
        _, _, flags, lower, _ = PAGE_HEADER.unpack_from(self.data, page)
        if flags not in (1, 2):  # a part of a large value
            return [page]
        offsets = memoryview(self.data[page + PAGE_HEADER.size : page + lower]).cast("H")
        records = [page + offset + at for offset in offsets for at in range(2, 12)]
        return [*range(page, page + lower), *[page + 12] * 30, *records]


@pytest.mark.parametrize("change", [-2, 2], ids=["too short", "too long"])
def test_a_leaf_with_a_wrong_number_of_offsets_is_found(store: LmdbStateStore, change: int) -> None:
    file = CorruptFile(store, Random(0))
    assert file.count(b"0", b"z", is_late=False) == len(file.keys)
    for page in sorted(file.read_pages):
        _, _, flags, lower, upper = PAGE_HEADER.unpack_from(file.data, page)
        if flags == 2 and lower < upper:
            intact = file.data[page : page + file.page_size]
            file.data[page + 12 : page + 14] = (lower + change).to_bytes(2, "little")
            file.data[page + lower : page + lower + 2] = (upper + 2).to_bytes(2, "little")  # inside the first record
            with pytest.raises(Damaged):
                file.count(b"0", b"z", is_late=False)
            file.data[page : page + file.page_size] = intact


@pytest.mark.slow
@pytest.mark.parametrize("seed", long_except(range(20), [0]))
def test_a_flipped_bit_gives_the_right_count_or_an_error(store: LmdbStateStore, seed: int) -> None:
    """The low bits of a child's page number stay, because they could lead to an intact older copy of that page."""
    random = Random(seed)
    file = CorruptFile(store, random)
    for _ in range(60):
        first = random.randrange(1600)
        start, stop = b"%04d" % first, b"%04d" % (first + random.choice([10, 100, 200]))
        expected = sum(start <= key < stop for key in file.keys)
        file.read_pages.clear()
        assert file.count(start, stop, is_late=False) == expected
        places = [place for page in sorted(file.read_pages) for place in file.structure_of(page)]
        for place in random.choices(places, k=60):
            bit = 1 << random.randrange(8)
            file.data[place] ^= bit
            with suppress(Damaged):
                assert file.count(start, stop, is_late=random.random() < 0.2) == expected, (place, bit)
            file.data[place] ^= bit


def test_a_branch_that_names_a_leaf_twice_is_found(store: LmdbStateStore) -> None:
    file = CorruptFile(store, Random(0))
    file.count(b"0", b"z", is_late=False)
    branches = [page for page in sorted(file.read_pages) if PAGE_HEADER.unpack_from(file.data, page)[2] == 1]
    branches.remove(file.tree.root * file.page_size)
    assert len(branches) >= 2
    for page in branches:
        intact = file.data[page : page + file.page_size]
        _, second, third = (page + offset for offset in memoryview(intact[16:22]).cast("H"))
        file.data[third : third + 6] = file.data[second : second + 6]
        with pytest.raises(Damaged):
            file.count(b"0", b"z", is_late=False)
        file.data[page : page + file.page_size] = intact


def test_a_branch_key_that_is_too_low_hides_no_row(store: LmdbStateStore) -> None:
    file = CorruptFile(store, Random(0))
    root = file.tree.root * file.page_size
    key_at = root + int.from_bytes(file.data[root + 18 : root + 20], "little") + 8
    lower_key = max(key for key in file.keys if key < file.data[key_at : key_at + 4])
    file.data[key_at : key_at + 5] = lower_key[:4] + b" "
    with pytest.raises(Damaged):
        file.count(lower_key[:4] + b"!", b"z", is_late=False)
