"""A typed service that does the work of ``PutMachine``, and has an indexed table to measure growth."""

import attrs

import replog

ROWS_PER_OWNER = 4


@attrs.frozen
class Item:
    owner: int
    content: bytes


class TypedMachine(replog.Service):
    values = replog.Table[str, bytes]()
    items = replog.Table[int, Item]()
    by_owner = items.index(lambda item: item.owner)

    @replog.command
    def put(self, key: str, value: bytes) -> None:
        self.values[key] = value

    @replog.command
    def fill(self, start: int, stop: int, content: bytes) -> None:
        """Create the items with keys from ``start`` up to ``stop``."""
        for key in range(start, stop):
            self.items[key] = Item(key // ROWS_PER_OWNER, content)

    @replog.command
    def replace(self, key: int) -> int:
        """Read, delete and insert an item, and count its owner's items through the index."""
        item = self.items[key] = self.items.pop(key)
        return sum(1 for _ in self.by_owner.find(item.owner))
