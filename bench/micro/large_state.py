"""Measure the disk traffic of a state with many random keys: reads while it is not cached, and the writes of flushes.

This module opens the state store directly instead of running a replica.
"""

import hashlib
import multiprocessing
import random
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import psutil  # type: ignore[import-untyped]  # psutil ships no types

from replog.paxos.ballot import Slot
from replog.process.operating_system import evict_from_cache
from replog.storage.lmdb.environment import DATA_FILE
from replog.storage.state.lmdb_store import LmdbStateStore

_VALUE = b"v" * 175
_FILL_KEYS = 250_000
"""The keys in one flush while the state is filled: the default of ``[node] unflushed_keys_max``."""
_COLD_WRITES = 1_000
_FLUSHES = 3
_CHUNK_BYTES = 2**20


def measure_large_state(folder: Path, keys: int, changed: Iterable[int]) -> Iterator[dict[str, Any]]:
    """Fill a state with ``keys`` keys. Yield a row for each kind of cold access, and one for each size of a flush."""
    _fill(folder, keys)
    yield _measure_cold(folder, "write", partial(_update, keys=keys, count=min(keys, _COLD_WRITES)))
    yield _measure_cold(folder, "scan", lambda store: sum(1 for _ in store.scan(b"", None)))
    yield _measure_cold(folder, "snapshot", partial(_read_snapshot, keys=keys))
    for count in changed:
        # LMDB keeps the memory of its largest transaction, so each size needs a new process.
        with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
            yield pool.submit(_measure_flushes, folder, keys, min(keys, count)).result()


def _fill(folder: Path, keys: int) -> None:
    """Store the keys in random order, which scatters the pages as in a real state."""
    with closing(LmdbStateStore.open(folder)) as store:
        for first in range(0, keys, _FILL_KEYS):
            store.write(dict.fromkeys(map(_key, range(first, min(keys, first + _FILL_KEYS))), _VALUE))
            _flush(store)


def _measure_flushes(folder: Path, keys: int, count: int) -> dict[str, Any]:
    """Measure flushes of ``count`` random keys. The memory is what they leave allocated, without the page cache."""
    process = psutil.Process()
    with closing(LmdbStateStore.open(folder)) as store:
        memory = process.memory_info()
        written = process.io_counters().write_chars
        total = sum(_update(store, keys, count) for _ in range(_FLUSHES))
        after = process.memory_info()
        return {
            "keys": keys,
            "changed_keys": count,
            "written_bytes_a_key": (process.io_counters().write_chars - written) / total,
            "memory_mb": (after.rss - after.shared - memory.rss + memory.shared) / 1e6,
            "live_mb": store.live_bytes / 1e6,
            "file_mb": store.file_bytes / 1e6,
        }


def _measure_cold(folder: Path, name: str, work: Callable[[LmdbStateStore], int]) -> dict[str, Any]:
    """Evict the state from the page cache, and measure ``work``, which returns the number of keys that it used."""
    with (folder / DATA_FILE).open("rb") as file:
        evict_from_cache(file.fileno(), 0, 0)
    with closing(LmdbStateStore.open(folder)) as store:
        process = psutil.Process()
        before = process.io_counters().read_bytes
        began_s = time.perf_counter()
        count = work(store)
        return {
            "cold": name,
            "keys": count,
            "read_bytes_a_key": (process.io_counters().read_bytes - before) / count,
            "us_a_key": (time.perf_counter() - began_s) * 1e6 / count,
        }


def _key(number: int) -> bytes:
    return hashlib.blake2b(b"%d" % number, digest_size=16).digest()


def _flush(store: LmdbStateStore) -> None:
    store.begin_flush(Slot(store.durable_through + 1))
    store.flush()
    store.end_flush()


def _update(store: LmdbStateStore, keys: int, count: int) -> int:
    """Read and rewrite ``count`` random keys, and flush them."""
    for key in map(_key, random.sample(range(keys), count)):
        store.write({key: store.get(key)})
    _flush(store)
    return count


def _read_snapshot(store: LmdbStateStore, keys: int) -> int:
    with closing(store.open_snapshot()) as snapshot:
        position = 0
        is_last = False
        while not is_last:
            chunk, is_last = snapshot.read(position, _CHUNK_BYTES)
            position += len(chunk)
    return keys
