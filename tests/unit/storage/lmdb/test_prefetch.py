"""Prefetching names each page shortly before a scan needs it, and never changes the scan's rows."""

import re
from itertools import count, islice
from pathlib import Path
from random import Random

import attrs
import pytest

from replog.storage.lmdb import prefetch
from replog.storage.lmdb.environment import DATA_FILE
from replog.storage.lmdb.pages import _BLOCK_BYTES, READS_AHEAD
from replog.storage.lmdb.read_only import pinned_rows
from replog.storage.state.environment import STATE_LAYOUT
from replog.storage.state.lmdb_store import LmdbStateStore
from replog.storage.state.read_only import inspect_state, open_snapshot_read_only
from tests.unit.storage.page_size import PAGE_BYTES
from tests.unit.storage.state_cases import STEP_BYTES, flush

ROWS = 2000
Advice = list[tuple[int, int]]


def key_of(number: int) -> bytes:
    return (b"%05d" % number).ljust(200, b".")


@pytest.fixture(params=[0.0, 0.01, 0.5], ids="large share {}".format)
def path(quick_path: Path, request: pytest.FixtureRequest) -> Path:
    """Provide a state of three levels with scattered pages. Each value begins with the number of its row."""
    random, store = Random(1), LmdbStateStore.open(quick_path / "state", map_step_bytes=STEP_BYTES)
    numbers = random.sample(range(ROWS), ROWS)
    for part in range(20):
        for number in numbers[part::20]:
            size = 5000 if random.random() < request.param else random.randrange(300)
            store.write({key_of(number): (b"<row %d>" % number).ljust(size)})
        flush(store, part + 1)
    store.close()
    return quick_path / "state"


@pytest.fixture
def advice(monkeypatch: pytest.MonkeyPatch) -> Advice:
    """Make every file look uncached, and collect the ranges that the kernel is asked for."""
    asked: Advice = []
    monkeypatch.setattr("replog.storage.lmdb.pages._BLOCK_BYTES", 0)  # a page's neighbours would hide a missing request
    monkeypatch.setattr(prefetch, "major_faults", count().__next__)
    monkeypatch.setattr(prefetch, "expect_read", lambda _descriptor, *extent: asked.append(extent))
    return asked


def rows_in(data: bytes, advice: Advice) -> set[int]:
    return {int(one) for at, length in advice for one in re.findall(rb"<row (\d+)>", data[at : at + length])}


@pytest.mark.parametrize("first", [0, 777, ROWS - 1, ROWS])
def test_each_value_is_requested_once_and_shortly_before_the_scan_reads_it(
    path: Path, advice: Advice, first: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(prefetch, "_READS_PER_FAULT", 2 * ROWS)
    monkeypatch.setattr(prefetch, "_BYTES_PER_FAULT_CHECK", 2 * PAGE_BYTES)  # no second fault within the last page
    data, requested, seen = (path / DATA_FILE).read_bytes(), {first}, 0
    with pinned_rows(path, STATE_LAYOUT, next_step="") as (transaction, trees, prefetcher):
        rows = prefetcher.scan(transaction, b"data", trees[0], key_of(first))
        for number, (key, _stored) in zip(range(first, ROWS), rows, strict=True):
            assert key == key_of(number)
            assert len(advice) - seen <= 3 * READS_AHEAD
            requested |= rows_in(data, advice[seen:])
            seen = len(advice)
            assert number == first or {number, min(number + 8, ROWS - 1)} <= requested
    assert len(set(advice)) == len(advice)


@pytest.mark.skipif(2 * PAGE_BYTES > _BLOCK_BYTES, reason="a block has only one page of this size")
def test_blocks_cover_the_same_pages_in_fewer_reads(
    path: Path, advice: Advice, monkeypatch: pytest.MonkeyPatch
) -> None:
    def requests() -> list[range]:
        advice.clear()
        with pinned_rows(path, STATE_LAYOUT, next_step="") as (transaction, trees, prefetcher):
            assert len(list(prefetcher.scan(transaction, b"data", trees[0], b""))) == ROWS
        return [range(at // PAGE_BYTES, (at + length) // PAGE_BYTES) for at, length in advice]

    def reads(asked: list[range]) -> int:
        cached, count = set[int](), 0
        for pages in asked:
            count += not cached.issuperset(pages)
            cached.update(pages)
        return count

    exact = requests()
    monkeypatch.setattr("replog.storage.lmdb.pages._BLOCK_BYTES", _BLOCK_BYTES)
    blocks = requests()
    for block, pages in zip(blocks, exact, strict=True):
        assert set(pages) <= set(block)
        assert len(block) <= 3 * len(pages)
    assert reads(blocks) < reads(exact)


def test_a_snapshot_has_the_same_bytes_with_and_without_page_faults(
    path: Path, advice: Advice, monkeypatch: pytest.MonkeyPatch
) -> None:
    def stream() -> bytes:
        with open_snapshot_read_only(path) as snapshot:
            snapshot.read(0, 1000)
            return snapshot.read(0, 2**30)[0]

    monkeypatch.setattr(prefetch, "_READS_PER_FAULT", 30)
    uncached = stream()
    assert len(rows_in((path / DATA_FILE).read_bytes(), advice)) > 0.9 * ROWS
    advice.clear()
    monkeypatch.setattr(prefetch, "major_faults", lambda: 0)
    assert stream() == uncached
    assert not advice


@pytest.mark.slow
def test_the_page_check_and_a_compaction_prefetch_too(path: Path, advice: Advice) -> None:
    data = (path / DATA_FILE).read_bytes()
    inspect_state(path)
    assert len(rows_in(data, advice)) == ROWS
    store = LmdbStateStore.open(path, map_step_bytes=STEP_BYTES)
    advice.clear()
    while not store.compact_step().is_done:
        pass
    store.close()
    assert len(rows_in(data, advice)) > 0.9 * ROWS


@pytest.mark.slow
def test_damaged_pages_only_end_the_advice(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Only the prefetcher sees the damage, because LMDB itself would follow a wrong page number."""
    random, data = Random(2), (path / DATA_FILE).read_bytes()
    monkeypatch.setattr(prefetch, "major_faults", count().__next__)

    def read(offset: int, length: int) -> bytes:
        page = bytearray(data[offset : offset + length])
        if len(page) == PAGE_BYTES:
            node = int.from_bytes(page[18:20], "little") % (PAGE_BYTES - 8)
            match random.randrange(12):
                case 0:
                    page[node : node + 6] = page[:6]  # a branch that is its own child
                case 1:
                    page[node : node + 6] = random.randbytes(6)
                case 2:
                    page[random.randrange(40)] ^= 1 << random.randrange(8)
                case 3:
                    del page[random.randrange(PAGE_BYTES) :]
                case 4:
                    raise OSError("the disk failed")
        return bytes(page)

    with pinned_rows(path, STATE_LAYOUT, next_step="") as (transaction, trees, prefetcher):
        expected = list(transaction.cursor(trees[0]))
        for _ in range(20):
            rows = attrs.evolve(prefetcher, read=read).scan(transaction, b"data", trees[0], b"")
            assert list(islice(rows, ROWS + 1)) == expected
