"""Write buffered changes to a state file in one LMDB transaction.

Keys are written in sorted order, so each leaf is touched once.
"""

from collections.abc import Iterator
from itertools import islice
from operator import itemgetter
from typing import Any, Final

import lmdb

from replog.paxos.ballot import Slot

from .environment import StateEnvironment, put_position
from .row_checksums import DATA, SUM_BYTES, seal_all
from .write_buffer import Changes, Row, size_of

_SORT_RUN: Final = 4096
"""The number of keys sorted and stored at a time. Sorting holds the GIL, which would block the event loop."""
_ROW_OVERHEAD_BYTES: Final = 16 + SUM_BYTES


def write_changes(
    environment: StateEnvironment,
    changes: tuple[Changes, Changes],
    applied_through: Slot,
    installed_through: Slot | None = None,
) -> None:
    """Durably write the changed data, the changed records and ``applied_through`` in one transaction.

    ``installed_through`` replaces the slot of the last installed snapshot, unless it is None.

    Raises:
        StorageFull, AddressSpaceFull: There is no space. Nothing was written, and the call may be retried.
        Exception: After any other error, the outcome is unknown.
    """

    def write(transaction: lmdb.Transaction) -> None:
        for tree, (handle, pairs) in enumerate(zip(environment.trees, changes, strict=True)):
            for puts, deletes in _runs(pairs):
                if puts:
                    transaction.cursor(handle).putmulti(seal_all(tree, puts))
                for key in deletes:
                    transaction.delete(key, db=handle)
        position = environment.position
        installed = position.installed_through if installed_through is None else installed_through
        put_position(transaction, position.store, applied_through, installed)

    environment.transact(_need_bytes(environment, changes), write, is_deleting=None in changes[DATA].values())


def _need_bytes(environment: StateEnvironment, changes: tuple[Changes, Changes]) -> int:
    """Return an upper bound for a flush's disk space: the rewritten pages, plus twice the size of the new data."""
    new_bytes = sum(map(size_of, changes))
    count = sum(map(len, changes))
    return 2 * (new_bytes + count * _ROW_OVERHEAD_BYTES) + environment.leaf_bytes_at_most(count)


def _runs(pairs: Changes) -> Iterator[tuple[list[Row], list[bytes]]]:
    """Yield the rows to store and the keys to delete, in sorted batches of bounded size."""
    changes = iter(pairs.items())
    while run := sorted(islice(changes, _SORT_RUN), key=itemgetter(0)):
        puts: list[Any] = [change for change in run if change[1] is not None]
        has_deletes = len(puts) < len(run)
        deletes = [key for key, value in run if value is None] if has_deletes else []
        yield puts, deletes
