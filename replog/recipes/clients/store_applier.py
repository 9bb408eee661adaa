"""``StoreApplier`` applies a log's records to an application's own store, and takes and restores its checkpoints.

Every record reaches the store through the one task that runs ``run``, including those that this process has submitted.
So all stores see the same records in the same order.
"""

from __future__ import annotations

import inspect
import math
import os
import tempfile
from collections import OrderedDict, defaultdict, deque
from collections.abc import Awaitable, Callable
from contextlib import aclosing
from time import monotonic
from typing import IO, Any, Final, cast

import anyio
import anyio.lowlevel

from replog.client import Client
from replog.errors import ReplogError, Unavailable, leaves
from replog.recipes.record import LogRecord, ResultLost, Trimmed, position_of

from . import checkpoint_transfer
from .log_reader import RecordFetcher
from .log_requests import LogRequests

STORE_SLICE_S: Final = 0.005
"""After the store has applied records for this long, their callers and other tasks get a turn."""
CALLED_BY_STORE: Final = "a store cannot call submit, sync or checkpoint, because they wait for the store"


class StoreApplier:
    """Keeps one store up to date.

    Args:
        call_store: Calls a function that uses the store, in the thread that the store belongs to.

    Attributes:
        position: The position of the last record that the store has.
        failure: The exception that has stopped the applier.
    """

    def __init__(
        self, log: LogRequests, client: Client, store: Any, after: int | str, call_store: Callable[..., Awaitable[Any]]
    ) -> None:
        self._log, self._client, self._store, self._call_store = log, client, store, call_store
        self._after, self.position = after, position_of(log.name, after)
        self.failure: BaseException | None = None
        self._is_stopped = False
        self._is_confirmed = False
        """Whether the log has accepted the store's cursor."""
        self._scope = anyio.CancelScope()
        self._store_lock = anyio.Lock()
        self._store_task = 0
        """The id of the task that is calling the store."""
        self._awaited: defaultdict[int, anyio.Event] = defaultdict(anyio.Event)
        """An event for each position that a call waits for, so that a record wakes only its own callers."""
        self._submits: dict[object, int] = {}
        """The lowest position that each pending submit can have. Its record may arrive before its reply."""
        self._results: OrderedDict[int, Any] = OrderedDict()
        """What the store has returned for those positions."""

    # --- the background task ---

    async def run(self) -> None:
        """Apply records until ``stop`` is called, or until an exception occurs, which ``failure`` then holds."""
        with self._scope:
            async with anyio.create_task_group() as self._tasks:
                await self._apply_forever()

    async def _apply_forever(self) -> None:
        try:
            if not self.position:
                await self._restore()
            while True:
                try:
                    await self._follow()
                except Trimmed:
                    if self.failure is not None or not await self._restore():
                        raise
        except BaseException as error:
            if is_cancellation(error):
                raise
            self.stop(error)
        finally:
            self.stop()

    async def stop_between_calls(self) -> None:
        """Let the store finish its current call, and stop."""
        async with self._store_lock:
            self.stop()

    def stop(self, failure: BaseException | None = None) -> None:
        """End ``run`` and the calls that wait for it."""
        if self.failure is None:
            self.failure = failure
        self._is_stopped = True
        self._scope.cancel()
        self._wake()

    async def _follow(self) -> None:
        async with aclosing(RecordFetcher[Any](self._log, self._client, self._after, math.inf)) as fetcher:
            await fetcher.read_page()
            self._is_confirmed = True
            self._wake()
            while True:
                await fetcher.fill()
                async with self._store_lock:
                    applied: list[tuple[LogRecord[Any], Any]] = []
                    try:
                        await self._use_store(self._apply_slice, fetcher.records, applied)
                    finally:
                        self._publish(applied)

    def _apply_slice(self, records: deque[LogRecord[Any]], applied: list[Any]) -> Awaitable[None] | None:
        """Move some records to ``applied``, with their results. For an async store, return what finishes one record."""

        async def finish() -> None:
            applied.append((record, await result))

        end_s = monotonic() + STORE_SLICE_S
        while records and not self._is_stopped:
            result = self._store.apply(record := records.popleft())
            if inspect.isawaitable(result):
                return finish()
            applied.append((record, result))
            if monotonic() >= end_s:
                break
        return None

    def _publish(self, applied: list[tuple[LogRecord[Any], Any]]) -> None:
        lowest = min(self._submits.values(), default=math.inf)
        while self._results and next(iter(self._results)) < lowest:
            self._results.popitem(last=False)
        for record, result in applied:
            self._after, self.position = record.cursor, record.position
            if record.position >= lowest:
                self._results[record.position] = result
        self._wake()

    async def _restore(self) -> bool:
        """Give the store the newest checkpoint. Return False if the log has none."""
        if await self._client.with_options(timeout=math.inf).call(self._log.checkpoint) is None:
            return False  # a program without checkpoints needs no temporary directory
        with tempfile.TemporaryFile() as file:
            if (cursor := await checkpoint_transfer.download(self._log, self._client, file)) is None:
                return False
            async with self._store_lock:
                with _lent(file, "rb") as lent:
                    result = await self._use_store(self._store.restore, lent)
                if isinstance(result, type(self._store)) and result is not self._store:
                    raise TypeError(
                        f"the store's restore has returned a new {type(result).__name__}; it must replace the contents "
                        "of the store that replicate was given"
                    )
                self._after, self.position = cursor, position_of(self._log.name, cursor)
        return True

    async def _use_store(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """Call the store. After an exception its contents are unknown, so it is never called again."""
        if self._is_stopped:
            await anyio.lowlevel.checkpoint()  # ends ``run``, for which a stop is not a failure
        self._check_running()
        try:
            self._store_task = anyio.get_current_task().id
            result = await self._call_store(function, *arguments)
            return await result if inspect.isawaitable(result) else result
        except BaseException as error:
            if not is_cancellation(error):
                self.stop(error)
            raise
        finally:
            self._store_task = 0

    def _wake(self) -> None:
        reached = math.inf if self._is_stopped else self.position
        for position in [position for position in self._awaited if position <= reached]:
            self._awaited.pop(position).set()

    # --- the application's calls ---

    async def submit(self, value: object, expect: int | None) -> Any:
        """Append a value, and return the store's result for it."""
        self._check_running()
        self._submits[key := object()] = self.position + 1
        try:
            condition = {} if expect is None else {"expect": expect}
            position = self._submits[key] = await self._client.call(self._log.append, value, **condition)
            is_reached = await self._reach(position)
            if position in self._results:
                return self._results.pop(position)
        finally:
            del self._submits[key]
        if not isinstance(self.failure, ReplogError | None):  # one of replog's errors would mean "not appended"
            raise self.failure
        reason = "a trim made the store get it from a checkpoint" if is_reached else "the block of replicate has ended"
        raise ResultLost(
            f"the record is committed at position {position} of the log {self._log.name}, but it has no result, "
            f"because {reason}. Do not submit it again",
            position=position,
        ) from self.failure

    async def sync(self) -> int:
        """Wait until the store has every acknowledged record, and return its position."""
        self._check_running()
        await self._reach(await self._client.call(self._log.last_position))
        self._check_running()
        return self.position

    async def checkpoint(self, *, trim: bool) -> int:
        """Upload a snapshot with every acknowledged record, and return its position."""
        await self.sync()
        with tempfile.TemporaryFile() as file:
            after, result = await self._snapshot(file)
            if result and not os.fstat(file.fileno()).st_size:
                raise TypeError(
                    f"the store's snapshot has returned {type(result).__name__} and written nothing; write the "
                    "snapshot to the file that it gets"
                )
            position = position_of(self._log.name, after)
            await checkpoint_transfer.upload(self._log, self._client, file, after, position if trim else 0)
        return position

    async def _snapshot(self, file: IO[bytes]) -> tuple[int | str, object]:
        """Return the store's cursor and the result of its ``snapshot``, which goes on if the caller is cancelled."""
        taken: list[tuple[int | str, object]] = []

        async def take() -> None:
            try:
                async with self._store_lock:
                    if not file.closed:
                        with _lent(file, "r+b") as lent:
                            result = await self._use_store(self._store.snapshot, lent)
                        taken.append((self._after, result))
            except (Exception, KeyboardInterrupt, SystemExit) as error:
                self.stop(error)
            self._wake()

        self._tasks.start_soon(take)
        while not taken:
            await self._awaited[0].wait()
            self._check_running()
        return taken[0]

    async def _reach(self, position: int) -> bool:
        """Wait until the store has a position. Return False if the applier stops first."""
        while not (self._is_confirmed and self.position >= position):
            if self._is_stopped:
                return False
            await self._awaited[position].wait()
        return True

    def _check_running(self) -> None:
        if self._store_task and self._store_task == anyio.get_current_task().id:
            raise RuntimeError(CALLED_BY_STORE)
        if self.failure is not None:
            raise self.failure
        if self._is_stopped:
            raise Unavailable(f"the block that replicates the log {self._log.name} has ended; call replicate again")


def is_cancellation(error: BaseException) -> bool:
    """Return whether an exception is a cancellation, which a nursery may have wrapped in a group."""
    return all(isinstance(leaf, anyio.get_cancelled_exc_class()) for leaf in leaves(error))


def _lent(file: IO[bytes], mode: str) -> IO[bytes]:
    """Open a file a second time, at its start. The store may close that object, as ``io.TextIOWrapper`` does."""
    os.lseek(file.fileno(), 0, os.SEEK_SET)
    lent: Any = os.fdopen(os.dup(file.fileno()), mode)
    del lent.raw.name  # it is a number, and a store that took it for a path would leave its snapshot empty
    return cast("IO[bytes]", lent)
