"""``LogReader``, the iterator that ``Log.follow`` returns.

A reader fetches pages of records with linearizable queries, so it holds one page at a time and the nodes keep nothing
for it. At the end of the log it watches the row with the last position. The watch only says when to read again, so it
does not matter if the watch starts over.
"""

from __future__ import annotations

from collections import deque
from contextlib import suppress
from functools import cached_property
from typing import Final, Generic, Self

import anyio
import anyio.lowlevel

from replog import blocking
from replog.client import Client, Watch
from replog.client.arguments import not_shared
from replog.errors import Unavailable
from replog.recipes.record import LogRecord, ValueT, position_of

from .log_requests import LogLink, LogRequests

RECORDS_PER_TURN: Final = 64
"""An async reader lets other tasks run after this many records. Doing so for each would cost more than the record."""


class UndecodableRecord(TypeError):
    """This program's class cannot decode the next record."""


class FieldLoss(Exception):
    """The next record, or the writer of a checkpoint, has a field that this program's class would lose."""


class RecordFetcher(Generic[ValueT]):
    """Fetches the records that follow ``after`` into ``records``, from which its owner takes them.

    With ``is_exact``, it raises ``FieldLoss`` at a record that it cannot read whole.
    """

    def __init__(
        self, log: LogRequests, client: Client, after: int | str, timeout: float | None, *, is_exact: bool = False
    ) -> None:
        self._log, self._client, self._timeout, self._is_exact = log, client, timeout, is_exact
        self._calls = client.with_options(timeout=timeout)
        self._after, self._position = after, position_of(log.name, after)
        self.is_at_end = self._is_closed = False
        self._watch: Watch[bytes, bytes] | None = None
        self._scopes: set[anyio.CancelScope] = set()
        self.records: deque[LogRecord[ValueT]] = deque()

    @cached_property
    def _lock(self) -> anyio.Lock:
        """It is created on the client's event loop. The thread of a blocking caller may run another one."""
        return anyio.Lock(fast_acquire=True)

    async def fill(self) -> None:
        """Wait until ``records`` is not empty, or the fetcher is closed. An error or a cancellation loses nothing."""
        with anyio.CancelScope() as scope:
            self._scopes.add(scope)
            try:
                async with self._lock:
                    while not (self.records or self._is_closed):
                        await (self._wait_for_append() if self.is_at_end else self.read_page())
            finally:
                self._scopes.remove(scope)

    async def read_page(self) -> None:
        """Fetch the next records, if there are any."""
        last, rows = await self._calls.call(self._log.page, self._after)
        if self._is_closed:
            return
        if self._is_exact and rows:
            count, field = self._log.first_loss(rows)
            if not (rows := rows[:count]):
                raise FieldLoss(f"record {self._position + 1} has {field}, which this program's class would lose")
        page: list[LogRecord[ValueT]] = []
        try:
            page.extend(self._log.decode_page(self._position, rows))
        except Exception as error:
            if not page:  # otherwise the next page begins with that record
                raise UndecodableRecord(
                    f"cannot decode record {self._position + 1} of the log {self._log.name} ({error}); check that this "
                    "program has the cluster's version of the service"
                ) from error
        if page:
            self._after, self._position = page[-1].cursor, page[-1].position
            self.records += page
        self.is_at_end = self._position == last

    async def _wait_for_append(self) -> None:
        self._watch = self._watch or self._client.watch(self._log.last_prefix, timeout=self._timeout)
        async for batch in self._watch:
            last = None if batch.reset else self._log.decode_last(batch.changes[-1].key, batch.changes[-1].value)
            if last is None or last > self._position:
                self.is_at_end = False
                return

    async def aclose(self) -> None:
        """Drop the fetched records, and end the calls of ``fill``."""
        self._is_closed = True
        self.records.clear()
        for scope in self._scopes:
            scope.cancel()
        if self._watch is not None:
            await self._watch.aclose()


class LogReader(Generic[ValueT]):
    """An endless iterator, async or blocking, over the records of a log. ``Log.follow`` creates it.

    It stays usable after a step is cancelled or raises, and then continues with the same record. It is also a context
    manager that closes it. A reader that is no longer referenced closes itself.
    """

    __reduce__ = not_shared

    def __init__(
        self, log: LogRequests, client: Client | blocking.Client, after: int | str, timeout: float | None
    ) -> None:
        self._link = LogLink(client)
        self._fetcher = RecordFetcher[ValueT](log, self._link.client, after, timeout)
        self._records = self._fetcher.records
        self._is_read = False

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> LogRecord[ValueT]:
        if self._records and not len(self._records) % RECORDS_PER_TURN:
            await anyio.lowlevel.checkpoint()
        if not self._records:
            self._link.check_async()
            await self._fetcher.fill()
            if not self._records:
                raise StopAsyncIteration
        return self._records.popleft()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> LogRecord[ValueT]:
        if self._is_read:
            raise RuntimeError("another thread is already reading from this reader; call follow() in each thread")
        self._is_read = True
        try:
            if not self._records:
                self._link.runner().call(self._fetcher.fill())
            record = self._records[0]
            del self._records[0]  # not ``popleft``: a signal handler could run after that call, and lose the record
            return record
        except IndexError:  # the reader is closed
            raise StopIteration from None
        finally:
            self._is_read = False

    async def aclose(self) -> None:
        """Close the reader of an async client. A task that is waiting for a record sees the iteration end."""
        self._link.check_async()
        await self._fetcher.aclose()

    def close(self) -> None:
        """Close the reader of a blocking client. A thread that is waiting for a record sees the iteration end."""
        if not (runner := self._link.runner()).obstacle():
            with suppress(Unavailable):  # the client is closed
                runner.call(self._fetcher.aclose())

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
