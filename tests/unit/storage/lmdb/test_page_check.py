"""The page checker accepts every file that LMDB writes, and counts its pages as LMDB does.

A seeded workload drives real LMDB with the log's layout and with the state's. The checker runs after every transaction.
For a longer campaign, run ``python -m tests.unit.storage.lmdb.test_page_check FIRST_SEED SEED_COUNT``.
"""

import contextlib
import os
import random
import struct
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import attrs
import lmdb
import pytest

from replog.errors import Damaged
from replog.storage.lmdb.environment import DATA_FILE
from replog.storage.lmdb.meta_pages import Read, read_roots
from replog.storage.lmdb.page_check import Layout, PageReport, check_pages, check_roots, records_from
from replog.storage.log.environment import LOG_LAYOUT
from replog.storage.state.environment import STATE_LAYOUT
from tests.unit.seeds import long_except
from tests.unit.storage.page_size import PAGE_BYTES

MAP_BYTES = 2**32
LAYOUTS = {
    name: attrs.evolve(layout, transaction_of=lambda data: int.from_bytes(data[:8], "little"))
    for name, layout in {"log": LOG_LAYOUT, "state": STATE_LAYOUT}.items()
}
TRANSACTIONS = 60
LAST_PAGE_AT = 136
"""Offset in a meta page of the last page number, which the transaction id follows."""


class Database:
    """A real LMDB environment with the trees of a layout. It does not fsync or preallocate."""

    def __init__(self, path: Path, layout: Layout) -> None:
        self.layout = layout
        self.env = lmdb.open(str(path), map_size=MAP_BYTES, max_dbs=2, sync=False, lib_version=0)
        self.trees = [self.env.open_db(name) for name in layout.trees]
        self.descriptor = os.open(path / DATA_FILE, os.O_RDWR)
        for _ in range(2):
            with self.write():
                pass

    def close(self) -> None:
        self.env.close()
        os.close(self.descriptor)

    @contextlib.contextmanager
    def write(self) -> Iterator[lmdb.Transaction]:
        """Commit a transaction with its position record."""
        with self.env.begin(write=True) as transaction:
            yield transaction
            transaction.put(self.layout.position_key, transaction.id().to_bytes(8, "little"))

    def read(self, offset: int, length: int) -> bytes:
        return os.pread(self.descriptor, length, offset)

    @property
    def size(self) -> int:
        return os.fstat(self.descriptor).st_size

    def meta_end(self, page: int) -> tuple[int, bytes]:
        """Return the offset and the bytes of a meta page's last page number and transaction id."""
        offset = page * PAGE_BYTES + LAST_PAGE_AT
        return offset, self.read(offset, 16)

    def read_with(self, at: int, data: bytes) -> Read:
        """Return a reader that sees ``data`` at the offset ``at``, inside the header of a page."""

        def read(offset: int, length: int) -> bytes:
            found = self.read(offset, length)
            start = at - offset
            return found[:start] + data + found[start + len(data) :] if 0 <= start < len(found) else found

        return read

    def check(self) -> PageReport:
        """Run the full check and the quick check, and compare the result with LMDB's own numbers."""
        report = check_pages(self.read, self.size, self.layout)
        assert check_roots(self.read, self.size, self.layout) is None
        info, free = self.env.info(), read_roots(self.read, self.size)[0].free
        assert (report.transaction, report.last_page) == (info["last_txnid"], info["last_pgno"])
        free_tree_pages = free.branch_pages + free.leaf_pages + free.overflow_pages
        assert report.live_pages + report.free_pages + free_tree_pages == report.last_page + 1
        with self.env.begin() as transaction:
            assert report.entries == sum(transaction.stat(tree)["entries"] for tree in self.trees)
        return report

    def check_scan(self, start: bytes) -> None:
        """Compare the checker's scan from the key ``start`` with LMDB's."""
        with self.env.begin() as transaction:
            for name, tree in zip(self.layout.trees, self.trees, strict=True):
                cursor = transaction.cursor(tree)
                expected = list(cursor) if cursor.set_range(start) else []
                assert list(records_from(self.read, self.size, self.layout, name, start)) == expected

    def check_failed_meta_write(self, offset: int, before: bytes) -> None:
        """Check the file as LMDB leaves it when the last commit's meta page write fails (``mdb_env_write_meta``)."""
        unfinished = check_pages(self.read_with(offset, before), self.size, self.layout).unfinished
        assert unfinished is not None
        assert (unfinished.offset, unfinished.data) == (offset, self.read(offset, 16))


class Workload:
    """Random transactions. The seed also chooses the key space and the typical sizes."""

    def __init__(self, database: Database, seed: int) -> None:
        self._database = database
        self._random = random.Random(seed)
        self._key_count = self._random.choice([5, 100, 3000])
        self._key_bytes_max = self._random.choice([8, 40, database.env.max_key_size()])
        self._large_share = self._random.choice([0.002, 0.02, 0.1])
        self._readers: list[lmdb.Transaction] = []

    def run(self, transactions: int) -> None:
        database, rng = self._database, self._random
        for _ in range(transactions):
            if rng.random() < 0.06:
                self._readers.append(database.env.begin())
            if self._readers and rng.random() < 0.1:
                self._readers.pop(rng.randrange(len(self._readers))).abort()
            if rng.random() < 0.1:
                transaction = database.env.begin(write=True)
                self._change(transaction)
                transaction.abort()
                database.check()
                continue
            meta_before = database.meta_end((database.env.info()["last_txnid"] + 1) % 2)
            with database.write() as transaction:
                self._change(transaction)
            database.check()
            if rng.random() < 0.2:
                database.check_failed_meta_write(*meta_before)
            if rng.random() < 0.1:
                database.check_scan(self._key(rng.randrange(self._key_count)))

    def _key(self, number: int) -> bytes:
        if (key_bytes := self._database.layout.key_bytes) is not None:
            return number.to_bytes(key_bytes, "big")
        return number.to_bytes(2, "big").ljust(number * 7919 % (self._key_bytes_max + 1), b"k")

    def _value(self) -> bytes:
        rng = self._random
        if rng.random() < self._large_share:
            return bytes(rng.randrange(rng.choice([4, 4, 40, 300]) * PAGE_BYTES))
        if rng.random() < 0.1:  # near the sizes where a value moves to overflow pages or needs one more
            return bytes(rng.choice([PAGE_BYTES // 2, PAGE_BYTES, 2 * PAGE_BYTES]) - rng.randrange(48))
        return bytes(rng.randrange(rng.choice([2, 50, 600])))

    def _change(self, transaction: lmdb.Transaction) -> None:
        rng = self._random
        for _ in range(rng.choice([0, 1, 1, 2, 6])):
            tree, first = rng.choice(self._database.trees), rng.randrange(self._key_count)
            numbers = range(first, min(first + rng.choice([1, 10, 300]), self._key_count))
            keys = [self._key(number) for number in numbers]
            kind = rng.choices(
                ["put", "append", "overwrite", "delete", "put and delete", "huge", "clear", "main"],
                [8, 2, 4, 6, 2, 1, 0.3, 1],
            )[0]
            if kind in ("put", "put and delete"):
                for key in rng.sample(keys, len(keys)):
                    transaction.put(key, self._value(), db=tree)
            if kind in ("delete", "put and delete"):
                for key in rng.choice([keys, keys[::-1], keys[::2]]):
                    transaction.delete(key, db=tree)
            if kind == "append":
                transaction.cursor(tree).putmulti([(key, self._value()) for key in keys], append=True)
            if kind == "overwrite":
                for key in keys[:5] * 3:
                    transaction.put(key, self._value(), db=tree)
            if kind == "huge":  # freeing it makes a free list record of several pages
                transaction.put(keys[0], bytes(rng.randrange(500, 2200) * PAGE_BYTES), db=tree)
                transaction.delete(keys[0], db=tree)
            if kind == "clear":
                transaction.drop(tree, delete=False)
            if kind == "main":
                for _ in range(2):
                    transaction.put(b"record %d" % (first % 3), self._value())


def run_seed(path: Path, layout: Layout, seed: int, transactions: int) -> None:
    with contextlib.closing(Database(path, layout)) as database:
        Workload(database, seed).run(transactions)


@pytest.fixture(params=LAYOUTS)
def database(request: pytest.FixtureRequest, quick_path: Path) -> Iterator[Database]:
    with contextlib.closing(Database(quick_path, LAYOUTS[request.param])) as opened:
        yield opened


def key_of(database: Database, number: int) -> bytes:
    return number.to_bytes(database.layout.key_bytes or 4, "big")


@pytest.mark.slow
@pytest.mark.parametrize("seed", long_except(range(8), range(4)))
def test_the_checker_accepts_the_file_after_any_transactions(database: Database, seed: int) -> None:
    Workload(database, seed).run(TRANSACTIONS)


@pytest.mark.slow
@pytest.mark.parametrize("database", ["log"], indirect=True)
def test_a_free_list_record_may_shrink_inside_its_overflow_pages(database: Database) -> None:
    """Each commit takes pages from a long free list, which shrinks across a page boundary while LMDB saves it."""
    tree, key, rng = database.trees[0], key_of(database, 0), random.Random(1)
    with database.write() as transaction:
        transaction.put(key, bytes(12_000 * PAGE_BYTES), db=tree)
    with database.write() as transaction:
        transaction.delete(key, db=tree)
    for _ in range(40):
        with database.write() as transaction:
            transaction.put(key, bytes(rng.randrange(3) * PAGE_BYTES), db=tree)
        database.check()


def test_a_value_may_shrink_inside_its_overflow_pages(database: Database) -> None:
    with database.write() as transaction:
        for size in (5 * PAGE_BYTES, 0):
            transaction.put(key_of(database, 1), bytes(size), db=database.trees[0])
        assert transaction.stat(database.trees[0])["overflow_pages"] == 6
    database.check()
    database.check_scan(key_of(database, 1))


@pytest.mark.parametrize("count", [0, 2, 4, 2**31])
def test_a_wrong_overflow_page_count_is_corruption_even_in_a_partial_scan(database: Database, count: int) -> None:
    """With a count that is too high, LMDB would free another record's page when it deletes the value."""
    with database.write() as transaction:
        for number in (0, 1):
            transaction.put(key_of(database, number), b"%d" % number * 2 * PAGE_BYTES, db=database.trees[0])
    value_at = database.read(0, database.size).index(b"0" * PAGE_BYTES)
    assert database.read(value_at - 4, 4) == struct.pack("<I", 3)
    with database.write() as transaction:  # the page after the value is now free, so no other record uses it
        transaction.delete(key_of(database, 1), db=database.trees[0])
    read = database.read_with(value_at - 4, struct.pack("<I", count))
    with pytest.raises(Damaged):
        check_pages(read, database.size, database.layout)
    with pytest.raises(Damaged):
        next(records_from(read, database.size, database.layout, database.layout.trees[0], key_of(database, 0)))


def test_the_file_may_end_before_free_pages_that_were_never_written(database: Database) -> None:
    tree = database.trees[0]
    for pages in (50, 0, 0, 0):  # leave free pages, so that the last commit does not extend the file
        with database.write() as transaction:
            transaction.put(key_of(database, 0), bytes(pages * PAGE_BYTES), db=tree)
    meta_before = database.meta_end((database.env.info()["last_txnid"] + 1) % 2)
    with database.write() as transaction:
        transaction.put(key_of(database, 1), bytes(3000 * PAGE_BYTES), db=tree)
        transaction.delete(key_of(database, 1), db=tree)
    report = database.check()
    assert report.last_page - database.size // PAGE_BYTES > 2000
    database.check_failed_meta_write(*meta_before)

    one_page_more = database.read_with(meta_before[0], struct.pack("<Q", report.last_page + 1))
    with pytest.raises(Damaged):
        check_roots(one_page_more, database.size, database.layout)


def test_a_truncated_value_is_corruption_even_in_the_quick_check(database: Database) -> None:
    for pages in (50, 0, 0, 0):  # leave free pages, so that the value is the last thing in the file
        with database.write() as transaction:
            transaction.put(key_of(database, 0), bytes(pages * PAGE_BYTES), db=database.trees[0])
    with database.write() as transaction:
        transaction.put(key_of(database, 1), bytes(100 * PAGE_BYTES), db=database.trees[0])
    with pytest.raises(Damaged):
        check_roots(database.read, database.size - PAGE_BYTES, database.layout)


def test_the_map_size_need_not_be_a_multiple_of_the_page_size(database: Database) -> None:
    """A file keeps its page size when it moves to a machine with smaller pages, which rounds the map to those."""
    database.env.set_mapsize(MAP_BYTES + PAGE_BYTES // 4)
    with database.write():
        pass
    database.check()


if __name__ == "__main__":
    first_seed, seed_count = map(int, sys.argv[1:])
    for campaign_seed in range(first_seed, first_seed + seed_count):
        for layout_name, campaign_layout in LAYOUTS.items():
            print(f"seed {campaign_seed}, {layout_name} layout", flush=True)
            with tempfile.TemporaryDirectory() as folder:
                run_seed(Path(folder), campaign_layout, campaign_seed, 5 * TRANSACTIONS)
