"""A model of a state that is not cached. The store is the real one, and each page that it reads advances a clock."""

from functools import partial

import pytest

from replog.storage.lmdb.leaf_count import LeafCounter
from replog.storage.state import environment
from replog.storage.state.lmdb_store import LmdbStateStore
from replog.storage.state.row_checksums import DATA, RECORDS

from .drivers import Clock

READ_S = 0.001
FILLED_BYTES = 3000
"""How much of a page of 4 KiB holds rows."""


class _Observed:
    """An LMDB transaction or cursor that passes each key that it reads to ``read``."""

    def __init__(self, inner, read):
        self._inner, self._read = inner, read

    def __getattr__(self, name):
        return getattr(self._inner, name)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._inner.abort()

    def get(self, key, *arguments):
        return self._inner.get(self._read(key), *arguments)

    def cursor(self, *tree):
        return _Observed(self._inner.cursor(*tree), self._read)

    def set_key(self, key):
        return self._inner.set_key(self._read(key))

    def iternext(self, **options):
        return (item for item in self._inner.iternext(**options) if self._read(self._inner.key()))

    def iterprev(self, **options):
        return (item for item in self._inner.iterprev(**options) if self._read(self._inner.key()))


class ColdDisk:
    """Lays the rows of a flushed store out on pages, in key order. A page stays cached until ``take_reads``."""

    def __init__(self, store: LmdbStateStore, clock: Clock, patch: pytest.MonkeyPatch) -> None:
        self._clock = clock
        self._cached: set[int] = set()
        self._reads, self.keeps_pages = 0, False
        self._pages: dict[tuple[int, bytes], range] = {}
        end = 0
        for tree, rows in ((DATA, store.scan(b"", None)), (RECORDS, store.scan_records(b""))):
            for key, value in rows:
                start, end = end, end + len(key) + len(value) + 14
                self._pages[tree, key] = range(
                    start // FILLED_BYTES, max(start // FILLED_BYTES + 1, end // FILLED_BYTES)
                )
        state = store._environment
        get, begin = state.get, environment.begin_reading

        def cold_get(tree, key):
            return get(tree, self._read(tree, key))

        def cold_begin(env, tree=None):
            return _Observed(begin(env, tree), partial(self._read, RECORDS if tree is state.trees[RECORDS] else DATA))

        def cold_read(read, offset, length):
            self._read_pages({-offset})  # negative, to differ from the pages of the rows
            return read(offset, length)

        patch.setattr(environment, "LeafCounter", lambda read, *others: LeafCounter(partial(cold_read, read), *others))
        patch.setattr(state, "get", cold_get)
        patch.setattr(state, "_begin", lambda tree: cold_begin(state._env, state.trees[tree]))
        patch.setattr(environment, "begin_reading", cold_begin)
        patch.setattr(environment, "monotonic", clock)

    def _read(self, tree: int, key: bytes) -> bytes:
        self._read_pages(set(self._pages.get((tree, key), ())))
        return key

    def _read_pages(self, pages: set[int]) -> None:
        missing = pages - self._cached
        self._cached |= missing
        self._reads += len(missing)
        self._clock.now_s += READ_S * len(missing)

    def take_reads(self) -> int:
        """Return how many pages were read since the last call, and evict them unless ``keeps_pages`` is set."""
        count, self._reads = self._reads, 0
        if not self.keeps_pages:
            self._cached.clear()
        return count
