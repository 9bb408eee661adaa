"""A common interface for opening, crashing and filling the in-memory and LMDB state stores in tests."""

import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Protocol

from replog.paxos.ballot import Slot
from replog.storage.state.interface import StateSnapshot, StateStore
from replog.storage.state.lmdb_store import LmdbStateStore
from replog.storage.state.memory_store import MemoryStateStore

STEP_BYTES = 2**20
"""A small step, so that tests see the map grow."""

Contents = tuple[dict[bytes, bytes], dict[bytes, bytes], int]


class Disk(Protocol):
    """The simulated or real disk that holds one state store."""

    store: StateStore

    def crash(self) -> StateStore:
        """Simulate a crash that loses all unflushed data, and return the reopened store."""

    def close(self) -> None: ...


class MemoryDisk:
    """A ``Disk`` that holds an in-memory state store."""

    def __init__(self, _path: Path) -> None:
        self.memory = MemoryStateStore()
        self.store: StateStore = self.memory

    def crash(self) -> StateStore:
        self.memory.crash()
        return self.store

    def close(self) -> None:
        self.store.close()


class LmdbDisk:
    """A ``Disk`` that holds an LMDB state store. A crash copies the files as they are and opens the copy."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._copies = 0
        self.store: StateStore = LmdbStateStore.open(path, map_step_bytes=STEP_BYTES)

    def crash(self) -> StateStore:
        self._copies += 1
        copy = self.path.with_name(f"{self.path.name.split('-')[0]}-{self._copies}")
        shutil.copytree(self.path, copy)
        self.store.close()
        shutil.rmtree(self.path)
        self.path = copy
        self.store = LmdbStateStore.open(copy, map_step_bytes=STEP_BYTES)
        return self.store

    def close(self) -> None:
        self.store.close()


DISKS = {"memory": MemoryDisk, "lmdb": LmdbDisk}


def flush(store: StateStore, through: int) -> None:
    """Run all three phases of a flush through the slot ``through``."""
    assert store.begin_flush(Slot(through))
    store.flush()
    store.end_flush()


def contents(store: StateStore) -> Contents:
    """Return a store's data, records and last flushed slot."""
    return dict(store.scan(b"", None)), dict(store.scan_records(b"")), store.durable_through


def chunks(snapshot: StateSnapshot, chunk_bytes: int, position: int = 0) -> Iterator[tuple[int, bytes]]:
    """The snapshot's chunks with their positions."""
    is_last = False
    while not is_last:
        data, is_last = snapshot.read(position, chunk_bytes)
        assert len(data) <= chunk_bytes
        yield position, data
        position += len(data)


def transfer(snapshot: StateSnapshot, store: StateStore, chunk_bytes: int = 4096) -> None:
    """Copy a snapshot's chunks into ``store``, without finishing the install."""
    store.begin_install(snapshot.name)
    for position, data in chunks(snapshot, chunk_bytes, store.received_bytes(snapshot.name)):
        store.install_chunk(position, data)


def fill(store: StateStore, count: int, through: int, *, value_bytes: int = 100) -> None:
    """Write ``count`` rows and a tenth as many records, and flush them."""
    for number in range(count):
        store.write({b"row/%08d" % number: (b"%08d/%d/" % (number, through)).ljust(value_bytes, b".")})
        if number % 10 == 0:
            store.put_record(b"session/%06d" % number, b"kept %d" % through)
    flush(store, through)
