"""What a flush writes: the rows that changed, in key order, and how much space that takes at most."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import lmdb

from replog.paxos.ballot import Slot

from .environment import StateEnvironment, put_position
from .rows import SUM_BYTES, seal_all
from .write_buffer import Changes, Row

_SORT_RUN: Final = 4096
"""Keys sorted, and put, at a time: sorting holds the interpreter, and the event loop must not wait for it."""
_ROW_OVERHEAD_BYTES: Final = 16 + SUM_BYTES


def write_changes(environment: StateEnvironment, changes: tuple[Changes, Changes], applied_through: Slot) -> None:
    """Make the changes of data and of records, and that they are those up to ``applied_through``, durable together.

    Raises
    ------
    StorageFull, AddressSpaceFull: there is no space; nothing was written, and the same may be tried again.
    Exception: anything else leaves the outcome unknown.
    """

    def write(transaction: lmdb.Transaction) -> None:
        for tree, (handle, pairs) in enumerate(zip(environment.trees, changes, strict=True)):
            for puts, deletes in _runs(pairs):
                if puts:
                    transaction.cursor(handle).putmulti(seal_all(tree, puts))
                for key in deletes:
                    transaction.delete(key, db=handle)
        position = environment.position
        put_position(transaction, position.store, applied_through, position.installed_through)

    environment.transact(_need_bytes(environment, changes), write)


def _need_bytes(environment: StateEnvironment, changes: tuple[Changes, Changes]) -> int:
    """An upper bound: pages touched, and what is new at twice its size for pages half full and rounding."""
    new_bytes = sum(sum(map(len, pairs)) + sum(map(len, filter(None, pairs.values()))) for pairs in changes)
    count = sum(map(len, changes))
    return 2 * (new_bytes + count * _ROW_OVERHEAD_BYTES) + environment.leaf_bytes_at_most(count)


def _runs(pairs: Changes) -> Iterator[tuple[list[Row], list[bytes]]]:
    """Rows to put and keys to delete, in ascending runs of bounded length."""
    keys = list(pairs)
    for first in range(0, len(keys), _SORT_RUN):
        run = sorted(keys[first : first + _SORT_RUN])
        puts = [(key, value) for key in run if (value := pairs[key]) is not None]
        deletes = [key for key in run if pairs[key] is None] if len(puts) < len(run) else []
        yield puts, deletes
