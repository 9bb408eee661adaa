"""Detect a long read transaction that makes an LMDB file grow.

LMDB cannot reuse a page while any reader may still see it. So once the older free pages are used up, an open read
transaction makes the file grow by everything that is written.
"""

import os
from typing import Final, NamedTuple

import lmdb

REPORTED_BYTES: Final = 16 * 2**20
"""A reader is reported once the file has grown by this much during its transaction."""
DETACHED_BYTES: Final = 64 * 2**20
"""The least growth at which the node replaces the file with a compacted copy, and leaves the old one to the reader."""
_LAG_TRANSACTIONS: Final = 2
"""LMDB keeps the pages of this many transactions even without a reader."""


class LongReader(NamedTuple):
    """A read transaction of the process ``pid``, and how much the file has grown since it began."""

    pid: int
    transaction: int
    grown_bytes: int

    @property
    def is_other_process(self) -> bool:
        """Whether the reader is a tool, as opposed to a snapshot that this node is sending."""
        return self.pid != os.getpid()

    @property
    def is_reported(self) -> bool:
        """Whether the file has grown enough to tell the operator."""
        return self.grown_bytes >= REPORTED_BYTES

    def describe(self, store: str) -> str:
        """Return a message for the operator. ``store`` is ``log`` or ``state``."""
        grown = f"the {store} file has grown by {self.grown_bytes / 2**20:,.0f} MiB"
        if self.is_other_process:
            return (
                f"{grown} because process {self.pid} holds a reader open, as `replog backup create --directory` and "
                "`replog verify` do; end that process if it is stalled"
            )
        return f"{grown} because a slow backup, peer or watcher holds a reader open; that ends with its transfer"


def oldest_reader(env: lmdb.Environment) -> tuple[int, int] | None:
    """Return the transaction number and the process id of the oldest open read transaction, or None."""
    readers = []
    for line in env.readers().splitlines()[1:]:
        process, *_, transaction = line.split()
        if transaction.isdigit():
            readers.append((int(transaction), int(process)))
    return min(readers, default=None)


class ReaderWatch:
    """Measures how much an LMDB file has grown since its oldest open read transaction began."""

    def __init__(self) -> None:
        self._oldest: tuple[int, int] | None = None
        self._used_bytes_at_start = 0
        """How much of the file was in use when the present oldest reader was first seen."""
        self.reader: LongReader | None = None
        """The reader that makes the file grow, or None. While there is one, no free page is reusable."""

    def update(self, env: lmdb.Environment, used_bytes: int) -> None:
        """Check the reader table. ``used_bytes`` is the offset of the end of the file's last page."""
        if self._oldest is not None:
            env.reader_check()  # the process may have died
        oldest = oldest_reader(env)
        if oldest != self._oldest:
            self._oldest = oldest
            self._used_bytes_at_start = used_bytes
        grown_bytes = used_bytes - self._used_bytes_at_start
        if oldest is None or not grown_bytes:
            self.reader = None
            return
        transaction, process = oldest
        is_lagging = transaction + _LAG_TRANSACTIONS < env.info()["last_txnid"]
        self.reader = LongReader(process, transaction, grown_bytes) if is_lagging else None
