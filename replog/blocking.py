"""The client for programs that are not async: scripts, threads, web frameworks with a thread a request.

It is the same client, run by an event loop in a thread of its own. A call from another thread costs about 100 us
more than one from a trio program; calls from many threads share its connection and leave together.

The thread ends with the program, also where the client was never closed.
"""

from __future__ import annotations

import asyncio
import os
import sys
import threading
from collections.abc import Coroutine, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import CancelledError, Future
from contextlib import AbstractAsyncContextManager, contextmanager, suppress
from typing import Any, Generic, TypeVar

from . import client as client_module
from .client import Answer, ClientOptions, Consistency, LogEntry, Members, NodeStatus, Receipt, TlsChoice
from .client.arguments import LEFT, not_shared
from .client.follow import FollowedLog as AsyncFollowedLog
from .errors import Unavailable

_T = TypeVar("_T")

LEAVING_S = 5.0
"""A client that is left waits at most this long for calls that have been told to end."""


class Client:
    """See ``replog.Client``: the same methods, which return when the answer is there. Safe from any thread."""

    __reduce__ = not_shared

    def __init__(self, runner: _Runner) -> None:
        self._runner = runner

    def submit(self, payload: bytes, *, timeout: float | None = None) -> Receipt:
        """See ``replog.Client.submit``."""
        return self._runner.call(self._runner.client.submit(payload, timeout=timeout))

    def submit_many(self, payloads: Sequence[bytes], *, timeout: float | None = None) -> list[Receipt]:
        """See ``replog.Client.submit_many``."""
        return self._runner.call(self._runner.client.submit_many(payloads, timeout=timeout))

    def query(
        self, request: bytes, *, consistency: Consistency = "linearizable", timeout: float | None = None
    ) -> bytes:
        """See ``replog.Client.query``."""
        return self._runner.call(self._runner.client.query(request, consistency=consistency, timeout=timeout))

    def read(
        self, request: bytes, *, consistency: Consistency = "linearizable", timeout: float | None = None
    ) -> Answer:
        """See ``replog.Client.read``."""
        return self._runner.call(self._runner.client.read(request, consistency=consistency, timeout=timeout))

    def status(self, *, timeout: float = 2.0) -> NodeStatus:
        """See ``replog.Client.status``."""
        return self._runner.call(self._runner.client.status(timeout=timeout))

    def transfer_leadership(self, target: str = "", *, timeout: float = 5.0) -> None:
        """See ``replog.Client.transfer_leadership``."""
        self._runner.call(self._runner.client.transfer_leadership(target, timeout=timeout))

    def members(self, *, is_stale: bool = False, timeout: float = 5.0) -> Members:
        """See ``replog.Client.members``."""
        return self._runner.call(self._runner.client.members(is_stale=is_stale, timeout=timeout))

    def change_members(
        self,
        voters: Iterable[str],
        learners: Iterable[str] = (),
        *,
        addresses: Mapping[str, str] = {},
        incarnations: Mapping[str, str] = {},
        witnesses: Iterable[str] = (),
        if_version: int | None = None,
        is_dry_run: bool = False,
        timeout: float = 10.0,
    ) -> Members:
        """See ``replog.Client.change_members``."""
        return self._runner.call(
            self._runner.client.change_members(
                voters,
                learners,
                addresses=addresses,
                incarnations=incarnations,
                witnesses=witnesses,
                if_version=if_version,
                is_dry_run=is_dry_run,
                timeout=timeout,
            )
        )

    def follow(self, from_slot: int = 1, *, genesis: str = "") -> FollowedLog:
        """See ``replog.Client.follow``."""

        async def begin() -> AsyncFollowedLog:
            return self._runner.client.follow(from_slot, genesis=genesis)

        return FollowedLog(self._runner, self._runner.call(begin()))


class FollowedLog(Iterator[LogEntry]):
    """The log's entries, slot by slot, for ever. Made by ``Client.follow``.

    After any error it can be read on, also after one that struck the waiting thread, as Ctrl-C does or whatever else a
    signal's handler raises: what came meanwhile is the next entry. Where handlers raise, read it with ``for``: behind a
    ``next(log)`` one may still run before the program has the entry, and only the gap in ``slot`` tells.
    """

    __reduce__ = not_shared

    def __init__(self, runner: _Runner, entries: AsyncFollowedLog) -> None:
        self._runner = runner
        self._entries = entries
        self._turn = asyncio.Lock()
        self._untaken: LogEntry | None = None
        """Read from the log, and not known to have come to a caller."""
        self._is_read = False

    @property
    def genesis(self) -> str:
        """See ``replog.Client.follow``: which log it is."""
        return self._entries.genesis

    def __next__(self) -> LogEntry:
        if self._is_read:
            raise RuntimeError("another thread waits for this log's next entry; each reader follows it for itself")
        self._is_read = True
        try:
            entry = self._runner.call(self._step())
            self._untaken = None  # no call from here on: a signal's handler runs behind one
            return entry
        except StopAsyncIteration:
            raise StopIteration from None
        finally:
            self._is_read = False

    async def _step(self) -> LogEntry:
        """In the client's thread, where no signal strikes. A step whose caller was interrupted ends first."""
        async with self._turn:
            if self._untaken is None:
                self._untaken = await anext(self._entries)
            return self._untaken

    def close(self) -> None:
        """Stop reading; a thread that waits for the next entry hears that there is none."""
        if not self._runner.obstacle():
            with suppress(Unavailable):  # the client was left, which has closed it already
                self._runner.call(self._entries.aclose())
                self._untaken = None


class _Call(Generic[_T]):
    """A task of the client's loop, and the thread that waits for it.

    A ``Future`` has a lock that both take. A signal's handler that raises may leave it taken, and the loop would stand.
    """

    def __init__(self, coroutine: Coroutine[Any, Any, _T]) -> None:
        self._coroutine = coroutine
        self._task: asyncio.Task[_T] | None = None
        self._ended = threading.Lock()
        self._ended.acquire()
        self.is_done = False

    def begin(self) -> None:
        """In the loop, like ``cancel``."""
        self._task = asyncio.get_running_loop().create_task(self._coroutine)
        self._task.add_done_callback(self._on_done)

    def cancel(self) -> None:
        """Without effect on one that is done."""
        if self._task is None:  # the thread was struck before it had handed it over
            self._coroutine.close()
        else:
            self._task.cancel()

    def _on_done(self, task: asyncio.Task[_T]) -> None:
        if not task.cancelled():
            task.exception()  # else asyncio complains of one for which nobody waits any more
        self.is_done = True
        self._ended.release()

    def wait(self) -> _T:
        """In the thread."""
        self._ended.acquire()
        assert self._task is not None
        if self._task.cancelled():
            raise CancelledError
        return self._task.result()


class _Runner:
    """An event loop in a thread of its own, and the client that lives there."""

    client: client_module.Client

    def __init__(self, connected: AbstractAsyncContextManager[client_module.Client]) -> None:
        self._process = os.getpid()
        self._lock = threading.RLock()  # a signal's handler, or a __del__, may call in the middle of a call
        self._is_left = False
        self._loop: asyncio.AbstractEventLoop
        self._leave: asyncio.Event
        self._begun: Future[None] = Future()
        self._failure: BaseException | None = None
        self._thread = threading.Thread(target=self._live, args=(connected,), name="replog client", daemon=True)

    def _live(self, connected: AbstractAsyncContextManager[client_module.Client]) -> None:
        """The thread. Whatever ends it, whoever waits for its beginning or its end hears so."""
        try:
            with asyncio.Runner() as loop:
                loop.run(self._run(connected))
        except BaseException as error:
            if self._begun.done():
                self._failure = error
            else:
                self._begun.set_exception(error)

    async def _run(self, connected: AbstractAsyncContextManager[client_module.Client]) -> None:
        self._loop = asyncio.get_running_loop()
        self._leave = asyncio.Event()
        try:
            async with connected as self.client:
                self._begun.set_result(None)
                await self._leave.wait()
        finally:
            calls = asyncio.all_tasks() - {asyncio.current_task()}
            if calls:  # which have been told to end
                await asyncio.wait(calls, timeout=LEAVING_S)

    def start(self) -> None:
        self._thread.start()
        self._begun.result()

    def call(self, coroutine: Coroutine[Any, Any, _T]) -> _T:
        """Run it there and wait for what comes of it.

        Raises
        ------
        Unavailable: the client was left.
        RuntimeError: nobody would ever answer here: see ``obstacle``.
        """
        if obstacle := self.obstacle():
            coroutine.close()
            raise RuntimeError(obstacle)
        call = _Call(coroutine)
        try:
            with self._lock:  # so that nothing is begun behind the last call that is waited for
                if self._is_left:
                    coroutine.close()
                    raise Unavailable(LEFT)
                self._loop.call_soon_threadsafe(call.begin)
            return call.wait()
        except BaseException:
            if not call.is_done:
                try:
                    self._loop.call_soon_threadsafe(call.cancel)  # Ctrl-C ends the wait, so it ends the call
                except RuntimeError:  # the loop is closed
                    coroutine.close()
            raise

    def obstacle(self) -> str:
        """What would make a call wait for ever where this is called; empty: nothing."""
        if os.getpid() != self._process:
            return "this client was made before the process forked, and belongs to the parent: make one in each process"
        if sys.is_finalizing():
            return "the program has ended, and this client's thread with it; what is said last belongs before that"
        if threading.get_ident() == self._thread.ident:
            return "this is the client's own thread, which can't wait for itself; a __del__ may run in any thread"
        return ""

    def leave(self) -> None:
        """End every call, and the thread, if there is one: a child has none, and a program that ends has stopped it."""
        if os.getpid() != self._process or sys.is_finalizing():
            return
        with self._lock:
            self._is_left = True
        if self._thread.ident is not None and self._begun.exception() is None:
            self._loop.call_soon_threadsafe(self._leave.set)
            if threading.get_ident() != self._thread.ident:  # where the collector may leave a client that nobody has
                self._thread.join()
        if self._failure is not None:
            raise self._failure


@contextmanager
def connect(
    endpoints: Sequence[str], *, name: str = "", options: ClientOptions | None = None, tls: TlsChoice = None
) -> Iterator[Client]:
    """A client of the cluster behind ``endpoints``; parameters and errors: see ``replog.connect``.

    Its thread runs asyncio, whatever the program uses elsewhere. Where the process has no thread or no descriptor left
    for it, that is a ``RuntimeError`` or an ``OSError``.
    """
    runner = _Runner(client_module.connect(endpoints, name=name, options=options, tls=tls))
    try:
        runner.start()
        yield Client(runner)
    finally:
        runner.leave()
