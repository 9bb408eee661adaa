"""Counts the work that commands add to a running migration, for ``node.deploys.step_pacer``."""

from collections.abc import Mapping

from replog.storage.state.interface import StateStore


class InsertCounter:
    """Counts the new rows and timers that have one of ``prefixes``."""

    def __init__(self, store: StateStore) -> None:
        self._store = store
        self.prefixes: tuple[bytes, ...] = ()
        self._count = 0

    def count(self, writes: Mapping[bytes, object]) -> None:
        """Count a command's writes, before they are stored."""
        for key, value in writes.items():
            if value is not None and key.startswith(self.prefixes) and self._store.get(key) is None:
                self._count += 1

    def take(self) -> int:
        """Return the count since the last call."""
        count, self._count = self._count, 0
        return count
