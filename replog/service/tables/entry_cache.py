"""``EntryCache``: keeps a pass over an index linear in the number of items that a row has.

To check a stored entry, a pass computes all entries of its row. The entries of a row with 200 items lie far apart, so
the pass would compute 200 entries 200 times.
"""

from array import array
from bisect import bisect_left
from typing import Final

ENTRIES_MIN: Final = 16
"""A row with fewer entries is computed again each time, which saves about 200 bytes."""


class EntryCache:
    """The hashes of the entries of each row that the running pass has met, by the row's encoded key.

    Call ``clear`` before each pass. A pass may then trust ``has`` although the row has changed since: that write has
    deleted the entries which it outdated, as it does behind the pass. A hash takes eight bytes.
    """

    def __init__(self) -> None:
        self._rows: dict[bytes, tuple[int, array[int]]] = {}

    def clear(self) -> None:
        self._rows.clear()

    def add(self, key: bytes, data: bytes, entries: list[bytes]) -> None:
        """Remember the entries of the row that is stored as ``data``."""
        if len(entries) >= ENTRIES_MIN:
            self._rows[key] = hash(data), array("q", sorted(map(hash, entries)))

    def has(self, key: bytes, entry: bytes) -> bool:
        """Return whether the row had this entry when the pass met it."""
        _, hashes = self._rows.get(key, (0, ()))
        position = bisect_left(hashes, hash(entry))
        return position < len(hashes) and hashes[position] == hash(entry)

    def is_current(self, key: bytes, data: bytes) -> bool:
        """Return whether the row is unchanged since ``add``, so that it has no other entries than ``has`` knows."""
        row = self._rows.get(key)
        return row is not None and row[0] == hash(data)
