"""The block of ``Log.replicate``, which owns the task of a ``StoreApplier``, for async and for blocking programs."""

from __future__ import annotations

import asyncio
import inspect
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, contextmanager, suppress
from typing import Any, Final, Generic

import anyio

from replog import blocking
from replog.client import Client
from replog.client.threads.runner import Runner
from replog.errors import Unavailable
from replog.recipes.record import ValueT, position_of

from .log_requests import LogLink, LogRequests
from .store_applier import CALLED_BY_STORE, StoreApplier, is_cancellation

_STORE_METHODS: Final = ("apply", "snapshot", "restore")


class Replicated(Generic[ValueT]):
    """A store that follows a log. ``async with log.replicate(...)`` yields it, and any number of tasks may use it."""

    def __init__(self, applier: StoreApplier) -> None:
        self._applier = applier

    @property
    def position(self) -> int:
        """The position of the last record that the store has."""
        return self._applier.position

    async def submit(self, value: ValueT, *, expect: int | None = None) -> Any:
        """Append a value, and return what the store's ``apply`` has returned for it in this process.

        If the call is cancelled, the record may still be committed. Every store then applies it.

        Args:
            value: The value.
            expect: The last position that the log must have.

        Raises:
            PositionMismatch: The log has another last position.
            ResultLost: The record is committed, but a trim made the store get it from a checkpoint, or the block
                has ended.
            ReplogError: See ``Client.submit``.
        """
        return await self._applier.submit(value, expect)

    async def sync(self) -> int:
        """Wait until the store has every record that was acknowledged before this call. Return its position."""
        return await self._applier.sync()

    async def checkpoint(self, *, trim: bool = False) -> int:
        """Call ``sync``, upload the store's snapshot, and return its position. The log keeps only its newest one.

        The snapshot passes through a temporary file. The store applies further records during the upload.

        Args:
            trim: Also delete the records up to that position.
        """
        return await self._applier.checkpoint(trim=trim)


class BlockingReplicated(Generic[ValueT]):
    """A thread-safe, blocking version of ``Replicated``. ``with log.replicate(...)`` yields it.

    A thread cannot be cancelled. If the store raises an exception, each later call and the end of the block raise it.
    """

    def __init__(self, applier: StoreApplier, runner: Runner, store_thread: threading.Thread) -> None:
        self._applier, self._own_runner, self._store_thread = applier, runner, store_thread

    @property
    def _runner(self) -> Runner:
        if threading.current_thread() is self._store_thread:
            raise RuntimeError(CALLED_BY_STORE)
        return self._own_runner

    @property
    def position(self) -> int:
        """The position of the last record that the store has."""
        return self._applier.position

    def submit(self, value: ValueT, *, expect: int | None = None) -> Any:
        """Append a value, and return the store's result for it. See ``Replicated.submit``."""
        return self._runner.call(self._applier.submit(value, expect))

    def sync(self) -> int:
        """Wait until the store has every acknowledged record. See ``Replicated.sync``."""
        return self._runner.call(self._applier.sync())

    def checkpoint(self, *, trim: bool = False) -> int:
        """Upload the store's snapshot. See ``Replicated.checkpoint``."""
        return self._runner.call(self._applier.checkpoint(trim=trim))


class Replication(Generic[ValueT]):
    """The context manager that ``Log.replicate`` returns."""

    def __init__(self, log: LogRequests, client: Client | blocking.Client, store: Any, after: int | str) -> None:
        if missing := [name for name in _STORE_METHODS if not callable(getattr(store, name, None))]:
            raise TypeError(
                f"a store needs the methods apply(record), snapshot(file) and restore(file), but {store!r:.100} lacks "
                f"{' and '.join(missing)}"
            )
        position_of(log.name, after)
        self._log, self._link, self._store, self._after = log, LogLink(client), store, after
        self._is_used = False

    async def __aenter__(self) -> Replicated[ValueT]:
        self._link.check_async()
        self._async_block = self._in_task(self._new_applier(_call_here))
        return await self._async_block.__aenter__()

    async def __aexit__(self, *details: Any) -> None:
        await self._async_block.__aexit__(*details)

    def __enter__(self) -> BlockingReplicated[ValueT]:
        block = self._in_thread(self._link.runner())
        replicated, self._block = block.__enter__(), block
        return replicated

    def __exit__(self, *details: Any) -> None:
        self._block.__exit__(*details)

    def _new_applier(self, call_store: Callable[..., Any]) -> StoreApplier:
        if self._is_used:
            raise RuntimeError("this block can be entered only once; call replicate again, with the store's cursor")
        self._is_used = True
        return StoreApplier(self._log, self._link.client, self._store, self._after, call_store)

    @asynccontextmanager
    async def _in_task(self, applier: StoreApplier) -> AsyncIterator[Replicated[ValueT]]:
        async def run() -> None:
            await applier.run()
            if applier.failure is not None:
                tasks.cancel_scope.cancel()

        own_error: BaseException | None = None
        try:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(run)
                try:
                    await applier.sync()
                    yield Replicated(applier)
                    await applier.stop_between_calls()
                except BaseException as error:
                    if is_cancellation(error):
                        raise
                    own_error = error  # raised below, because the task group would wrap it in a group
                    if isinstance(error, Exception):
                        await applier.stop_between_calls()
                finally:
                    applier.stop()
        finally:  # a cancellation from outside must not hide these
            if applier.failure is not None:
                raise applier.failure
            if own_error is not None:
                raise own_error

    @contextmanager
    def _in_thread(self, runner: Runner) -> Iterator[BlockingReplicated[ValueT]]:
        if any(inspect.iscoroutinefunction(getattr(self._store, name)) for name in _STORE_METHODS):
            raise TypeError("a store with async methods needs an async client")

        async def call_store(function: Callable[..., Any], *arguments: Any) -> Any:
            call = asyncio.wrap_future(thread.submit(_call_in_thread, function, *arguments))
            try:
                return await asyncio.shield(call)
            finally:
                with anyio.CancelScope(shield=True):  # the store may still be using its file
                    await call

        async def start() -> tuple[StoreApplier, asyncio.Task[None]]:
            applier = self._new_applier(call_store)
            return applier, asyncio.create_task(applier.run())

        async def stop() -> None:
            applier.stop()
            await task

        with ThreadPoolExecutor(1, thread_name_prefix="replog store") as thread:
            store_thread = thread.submit(threading.current_thread).result()
            applier, task = runner.call(start())
            try:
                runner.call(applier.sync())
                yield BlockingReplicated(applier, runner, store_thread)
            finally:
                if not runner.obstacle():
                    with suppress(Unavailable):  # closing the client has ended the task
                        runner.call(stop())
        if applier.failure is not None:
            raise applier.failure


async def _call_here(function: Callable[..., Any], *arguments: Any) -> Any:
    return function(*arguments)


def _call_in_thread(function: Callable[..., Any], *arguments: Any) -> Any:
    try:
        return function(*arguments)
    except (StopIteration, SystemExit) as error:  # a future refuses the first, and the second ends the client's loop
        raise RuntimeError(f"the store raised {error!r}") from error
