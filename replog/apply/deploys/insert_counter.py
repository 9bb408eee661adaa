"""Counts the work that each session adds to a running migration, for ``node.deploys.step_pacer``."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

from replog.storage.state.interface import StateStore


class InsertCounter:
    """Counts the new rows and timers that have one of ``prefixes``. Timers run as session 0."""

    def __init__(self, store: StateStore) -> None:
        self._store = store
        self.prefixes: tuple[bytes, ...] = ()
        self._counts: Counter[int] = Counter()

    def count(self, session: int, writes: Mapping[bytes, object]) -> None:
        """Count a command's writes, before they are stored."""
        for key, value in writes.items():
            if value is not None and key.startswith(self.prefixes) and self._store.get(key) is None:
                self._counts[session] += 1

    def take(self) -> dict[int, int]:
        """Return each session's count since the last call."""
        counts, self._counts = self._counts, Counter()
        return dict(counts)
