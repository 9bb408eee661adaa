"""On a state that is not in the page cache, point access reads only its own pages, and scans read ahead."""

import resource
import sys
from collections.abc import Callable, Iterator
from contextlib import closing
from itertools import islice
from pathlib import Path

import pytest

from replog.paxos.ballot import Slot
from replog.process.operating_system import evict_from_cache
from replog.storage.lmdb.environment import DATA_FILE
from replog.storage.state.lmdb_store import LmdbStateStore
from tests.unit.storage.page_size import PAGE_BYTES

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="only Linux controls read-ahead")]

KEYS = [b"row/%06d" % number for number in range(40_000)]
LARGE_KEYS = [b"large/%02d" % number for number in range(40)]
PAGES = 2_000
"""About as many pages hold the rows, and as many the large values."""
Work = Callable[[LmdbStateStore], object]


def flush(store: LmdbStateStore) -> None:
    store.begin_flush(Slot(store.durable_through + 1))
    store.flush()
    store.end_flush()


def disk_reads(work: Work, store: LmdbStateStore) -> tuple[int, int]:
    """Return the bytes that ``work`` reads from the disk, and the page faults that wait for the disk."""
    before = resource.getrusage(resource.RUSAGE_THREAD)
    work(store)
    after = resource.getrusage(resource.RUSAGE_THREAD)
    return (after.ru_inblock - before.ru_inblock) * 512, after.ru_majflt - before.ru_majflt


@pytest.fixture
def store(tmp_path: Path) -> Iterator[LmdbStateStore]:
    with closing(LmdbStateStore.open(tmp_path)) as filled:
        filled.write(dict.fromkeys(KEYS, b"v" * 175) | dict.fromkeys(LARGE_KEYS, b"v" * 200_000))
        flush(filled)
    with (tmp_path / DATA_FILE).open("rb") as file:
        evict_from_cache(file.fileno(), 0, 0)
    with closing(LmdbStateStore.open(tmp_path, map_step_bytes=2**20)) as cold:
        if not disk_reads(lambda _: cold.get(KEYS[20_001]), cold)[0]:
            pytest.skip("this file system does not read from a disk")
        yield cold


def scan_a_part(store: LmdbStateStore) -> None:
    assert len(list(store.scan(KEYS[0], KEYS[1000]))) == 1000


def grow_the_map(store: LmdbStateStore) -> None:
    store.write({b"z": b"v" * 2**22})
    flush(store)


def read_pages_here_and_there(store: LmdbStateStore) -> None:
    for first in [0, 4000, 2000, 2000, 2000, 2000, 2000]:
        assert len(list(islice(store.scan(KEYS[first], None), 100))) == 100


@pytest.mark.parametrize(
    "before",
    [
        pytest.param(lambda _store: None, id="at the start"),
        pytest.param(lambda store: (scan_a_part(store), flush(store)), id="after a scan and a flush"),
        pytest.param(lambda store: (scan_a_part(store), store.scrub(b"")), id="after a scan and a scrub"),
        grow_the_map,
        read_pages_here_and_there,
    ],
)
def test_a_write_reads_little_more_than_its_page(store: LmdbStateStore, before: Work) -> None:
    keys = KEYS[10_000::500]

    def update(store: LmdbStateStore) -> None:
        store.write({key: store.get(key) for key in keys[::2]} | dict.fromkeys(keys[1::2], b"unread"))
        flush(store)

    before(store)
    assert disk_reads(update, store)[0] <= 2 * PAGE_BYTES * len(keys)


def scan(store: LmdbStateStore) -> None:
    assert len(list(store.scan(KEYS[0], None))) == len(KEYS)


def scan_backwards(store: LmdbStateStore) -> None:
    assert len(list(store.scan(KEYS[0], None, is_reverse=True))) == len(KEYS)


def scan_between_flushes(store: LmdbStateStore) -> None:
    for _ in islice(store.scan(KEYS[0], None), 0, None, 15_000):
        flush(store)


def page_through(store: LmdbStateStore) -> None:
    for key in KEYS[::100]:
        assert len(list(islice(store.scan(key, None), 100))) == 100


def scan_a_range_snapshot(store: LmdbStateStore) -> None:
    with closing(store.open_range(KEYS[0], None)) as snapshot:
        assert len(list(snapshot.rows())) == len(KEYS)


def send_a_snapshot(store: LmdbStateStore) -> None:
    with closing(store.open_snapshot()) as snapshot:
        assert snapshot.read(0, 2**30)[1]


def compact(store: LmdbStateStore) -> None:
    while not store.compact_step().is_done:
        pass


def get_large_values(store: LmdbStateStore) -> None:
    assert all(map(store.get, LARGE_KEYS))


def scan_large_values(store: LmdbStateStore) -> None:
    assert len(list(store.scan(LARGE_KEYS[0], KEYS[0]))) == len(LARGE_KEYS)


@pytest.mark.parametrize(
    "work",
    [
        scan,
        scan_backwards,
        scan_between_flushes,
        page_through,
        scan_a_range_snapshot,
        send_a_snapshot,
        compact,
        get_large_values,
        scan_large_values,
    ],
)
def test_bulk_reads_do_not_wait_for_each_page(store: LmdbStateStore, work: Work) -> None:
    assert disk_reads(work, store)[1] < PAGES / 4
