"""Snapshot isolation for long reads, with an undo log in memory.

Before a command changes a key for the first time, each open snapshot saves the key's old value. A read takes the saved
value if there is one, and the store's otherwise.

Unlike an LMDB read transaction, such a snapshot opens at once during a flush, does not make the state file grow, and
does not delay a compaction. Its memory depends on the writes since it was opened, and not on the size of the state.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final

from replog.apply.deploys.versions import read_versions
from replog.storage.state.interface import StateStore
from replog.storage.state.write_buffer import Generation, Window, merge_buffered

UNDO_BYTES_MAX: Final = 128 * 2**20
"""A snapshot expires when its saved keys and values exceed this size."""
_KEY_OVERHEAD_BYTES: Final = 128
"""The approximate memory of one saved key, beyond its bytes and those of its value."""


class Snapshot:
    """The state machine's data as it was between two slots. It may be read at any later time, also inside a slot."""

    def __init__(self, store: StateStore) -> None:
        self._store = store
        self.versions = read_versions(store)
        self.undo = Generation()
        """The old values of the keys that have changed. None means that the key did not exist."""
        self.undo_bytes = 0

    @property
    def is_expired(self) -> bool:
        """Whether too much has changed. An expired snapshot must not be read."""
        return self.undo_bytes > UNDO_BYTES_MAX

    def get(self, key: bytes) -> bytes | None:
        """Return the value that ``key`` had, or None."""
        old = self.undo.pairs
        return old[key] if key in old else self._store.get(key)

    def get_all(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """Return what ``get`` returns for each key."""
        return list(map(self.undo.pairs.get, keys, self._store.get_all(keys)))

    def get_record(self, key: bytes) -> bytes | None:
        """Return the current value of a record. A snapshot does not cover records."""
        return self._store.get_record(key)

    def window(self, start: bytes, stop: bytes | None, count: int, is_reverse: bool) -> Window:
        """Return the first rows that a key range had. See ``StateStore.window``."""
        return merge_buffered(self._store.window, (self.undo,), start, stop, count, is_reverse)

    def key_window(self, start: bytes, stop: bytes | None, count: int, is_reverse: bool) -> Window:
        """Return the first keys that a key range had. See ``StateStore.key_window``."""
        return merge_buffered(self._store.key_window, (self.undo,), start, stop, count, is_reverse)


class Snapshots:
    """The open snapshots of one store. They are invalid once a snapshot from a peer has replaced the state."""

    def __init__(self, store: StateStore) -> None:
        self._store = store
        self.opened: list[Snapshot] = []
        """While this list is not empty, ``before_write`` must precede each write to the store."""

    def open(self) -> Snapshot:
        """Open a snapshot of the current state. Call this between two slots."""
        self.opened.append(Snapshot(self._store))
        return self.opened[-1]

    def close(self, snapshot: Snapshot) -> None:
        self.opened.remove(snapshot)

    def before_write(self, keys: Collection[bytes]) -> None:
        """Save the current values of ``keys`` in each snapshot that has not saved an older one."""
        for snapshot in self.opened:
            old = snapshot.undo.pairs
            for key in keys:
                if key not in old and snapshot.undo_bytes <= UNDO_BYTES_MAX:
                    value = old[key] = self._store.get(key)
                    snapshot.undo_bytes += len(key) + len(value or b"") + _KEY_OVERHEAD_BYTES
