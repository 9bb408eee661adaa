"""A synchronous client and embedded replica for scripts, threads and thread-per-request web frameworks.

It runs the async client on an event loop in a background thread. Each call costs about 100 microseconds more than one
from a trio program. Calls from all threads share one connection and are batched together.

The background thread is a daemon, so an unclosed client does not keep the program from exiting.
"""

from __future__ import annotations

import asyncio
import os
import signal
import sys
import threading
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import CancelledError, Future
from contextlib import AbstractAsyncContextManager, contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Generic, Self, TypeVar, cast, overload

from . import client as client_module
from .client import (
    Answer,
    ClientOptions,
    Consistency,
    LogEntry,
    Members,
    NodeStatus,
    Receipt,
    TlsChoice,
    UpgradeResult,
    UpgradeStatus,
)
from .client.arguments import LEFT, not_shared, timeout_checked
from .client.log_subscription import FollowedLog as AsyncFollowedLog
from .client.typed_calls import BlockingCalls
from .client.watch import K_co, V_co, Watchable, WatchBatch
from .client.watch import Watch as AsyncWatch
from .errors import Unavailable

if TYPE_CHECKING:
    from . import embedding
    from .config import ReplicaConfig
    from .state_machine import StateMachine

_T = TypeVar("_T")

LEAVING_S = 5.0
"""The longest time that a closing client waits for its cancelled calls to finish."""


class Client(BlockingCalls):
    """A thread-safe, blocking version of ``replog.Client``. Create it with ``replog.blocking.connect``."""

    __reduce__ = not_shared

    def __init__(self, runner: _Runner) -> None:
        self._runner = runner

    def submit(self, payload: bytes, *, timeout: float | None = None) -> Receipt:
        """Append a command to the log and wait until it has been applied. See ``replog.Client.submit``."""
        return self._runner.call(self._runner.client.submit(payload, timeout=timeout))

    def submit_many(self, payloads: Sequence[bytes], *, timeout: float | None = None) -> list[Receipt]:
        """Append several commands in order and wait for all of them. See ``replog.Client.submit_many``."""
        return self._runner.call(self._runner.client.submit_many(payloads, timeout=timeout))

    def query(
        self,
        request: bytes,
        *,
        consistency: Consistency = "linearizable",
        min_slot: int = 0,
        timeout: float | None = None,
    ) -> bytes:
        """Run a read-only query and return the reply. See ``replog.Client.query``."""
        return self._runner.call(
            self._runner.client.query(request, consistency=consistency, min_slot=min_slot, timeout=timeout)
        )

    def read(
        self,
        request: bytes,
        *,
        consistency: Consistency = "linearizable",
        min_slot: int = 0,
        timeout: float | None = None,
    ) -> Answer:
        """Run a query and return the reply with the last applied slot. See ``replog.Client.read``."""
        return self._runner.call(
            self._runner.client.read(request, consistency=consistency, min_slot=min_slot, timeout=timeout)
        )

    def status(self, *, timeout: float = 2.0) -> NodeStatus:
        """Return the status of the connected node. See ``replog.Client.status``."""
        return self._runner.call(self._runner.client.status(timeout=timeout))

    def transfer_leadership(self, target: str = "", *, timeout: float = 5.0) -> None:
        """Ask the leader to transfer leadership. See ``replog.Client.transfer_leadership``."""
        self._runner.call(self._runner.client.transfer_leadership(target, timeout=timeout))

    def members(self, *, is_stale: bool = False, timeout: float = 5.0) -> Members:
        """Return the cluster membership. See ``replog.Client.members``."""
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
        """Change the membership and wait until the change is committed. See ``replog.Client.change_members``."""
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

    @overload
    def watch(
        self, prefix: bytes = b"", *, after: str | None = None, timeout: float | None = None
    ) -> Watch[bytes, bytes]: ...

    @overload
    def watch(
        self, prefix: Watchable[K_co, V_co], *, after: str | None = None, timeout: float | None = None
    ) -> Watch[K_co, V_co]: ...

    def watch(
        self, prefix: bytes | Watchable[Any, Any] = b"", *, after: str | None = None, timeout: float | None = None
    ) -> Watch[Any, Any]:
        """Return an endless iterator over the changes to the keys with a prefix. See ``replog.Client.watch``."""

        async def begin() -> AsyncWatch[Any, Any]:
            return self._runner.client.watch(prefix, after=after, timeout=timeout)

        return Watch(self._runner, self._runner.call(begin()))

    def upgrade_status(self, *, timeout: float = 2.0) -> UpgradeStatus:
        """Return the versions in force and those of each member. See ``replog.Client.upgrade_status``."""
        return self._runner.call(self._runner.client.upgrade_status(timeout=timeout))

    def finalize_upgrade(self, *, timeout: float = 30.0) -> UpgradeResult:
        """Put the newest cluster version in force. See ``replog.Client.finalize_upgrade``."""
        return self._runner.call(self._runner.client.finalize_upgrade(timeout=timeout))

    def activate_version(self, version: int, *, timeout: float = 30.0) -> UpgradeResult:
        """Put a version of the state machine in force. See ``replog.Client.activate_version``."""
        return self._runner.call(self._runner.client.activate_version(version, timeout=timeout))

    def follow(self, from_slot: int = 1, *, genesis: str = "") -> FollowedLog:
        """Return an endless iterator over the committed log entries. See ``replog.Client.follow``."""

        async def begin() -> AsyncFollowedLog:
            return self._runner.client.follow(from_slot, genesis=genesis)

        return FollowedLog(self._runner, self._runner.call(begin()))


class _BlockingIterator(Iterator[_T]):
    """Runs the steps of an async iterator in the client's thread, and loses no item if the caller is interrupted."""

    __reduce__ = not_shared

    def __init__(
        self, runner: _Runner, items: AsyncIterator[_T], close: Callable[[], Coroutine[Any, Any, None]]
    ) -> None:
        self._runner = runner
        self._items = items
        self._close = close
        self._step_lock = asyncio.Lock()
        self._undelivered: _T | None = None
        """An item that was read but may not have reached the caller yet."""
        self._is_read = False

    def __next__(self) -> _T:
        if self._is_read:
            raise RuntimeError(
                "another thread is already waiting for this iterator's next item; give each thread its own iterator"
            )
        self._is_read = True
        try:
            item = self._runner.call(self._step())
            # Make no function call after this line: a signal handler could run and lose the item.
            self._undelivered = None
            return item
        except StopAsyncIteration:
            raise StopIteration from None
        finally:
            self._is_read = False

    async def _step(self) -> _T:
        """Return the next item. This runs in the client's background thread, where signal handlers cannot interrupt it.

        A lock makes it wait for any earlier fetch that is still running because its caller was interrupted.
        """
        async with self._step_lock:
            if self._undelivered is None:
                self._undelivered = await anext(self._items)
            return self._undelivered

    def close(self) -> None:
        """Close the iterator. A thread that is waiting for an item sees the iteration end."""
        if not self._runner.obstacle():
            with suppress(Unavailable):  # Closing the client has already closed the iterator.
                self._runner.call(self._close())
                self._undelivered = None


class FollowedLog(_BlockingIterator[LogEntry]):
    """An endless blocking iterator over the committed log entries, in slot order. ``Client.follow`` creates it.

    Iteration can continue after any exception without losing an entry, including ``KeyboardInterrupt`` and other
    exceptions from signal handlers. If your signal handlers raise, iterate with ``for``. With ``next(log)``, a handler
    can run after the call returns but before the entry is assigned, and only a gap in ``slot`` reveals the loss.
    """

    def __init__(self, runner: _Runner, entries: AsyncFollowedLog) -> None:
        super().__init__(runner, entries, entries.aclose)
        self._entries = entries

    @property
    def genesis(self) -> str:
        """The unique id of this log. Pass it to ``Client.follow`` when resuming, to detect a restored or recreated
        cluster.
        """
        return self._entries.genesis


class Watch(_BlockingIterator[WatchBatch[K_co, V_co]]):
    """An endless blocking iterator over the changes to the keys with a prefix. ``Client.watch`` creates it.

    Iteration can continue after any exception without losing a change. Any thread may call ``close``, which a ``with``
    block does at its end.
    """

    def __init__(self, runner: _Runner, batches: AsyncWatch[K_co, V_co]) -> None:
        super().__init__(runner, batches, batches.aclose)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class EmbeddedReplica(Client):
    """A thread-safe, blocking version of ``replog.EmbeddedReplica``. Create it with ``replog.blocking.open_replica``.

    It has every method of the blocking ``Client``. Once the replica has failed, they raise ``Unavailable``.
    """

    @property
    def _replica(self) -> embedding.EmbeddedReplica:
        return cast("embedding.EmbeddedReplica", self._runner.client)

    def status(self, *, timeout: float = 2.0) -> NodeStatus:
        """Return this replica's status, without a network request.

        Args:
            timeout: Not used. It is accepted so that the replica can stand in for a ``Client``.
        """

        async def report() -> NodeStatus:
            return self._replica.status()

        return self._runner.call(report())

    def leadership(self) -> Iterator[Term]:
        """Yield a ``Term`` each time this replica becomes the leader. See ``replog.EmbeddedReplica.leadership``.

        The iteration ends when the replica is closed or fails.

        Example:
            ```python
            for term in replica.leadership():
                while not term.wait(timeout=60):
                    send_report(fence=term.fence)
            ```
        """
        terms: AsyncIterator[embedding.Term] | None = None

        async def step() -> embedding.Term | None:
            nonlocal terms
            terms = terms or self._replica.leadership()
            return await anext(terms, None)

        with suppress(Unavailable):
            while (term := self._runner.call(step())) is not None:
                yield Term(self._runner, term)


class Term:
    """One period in which a blocking embedded replica is the leader. See ``replog.Term``.

    A thread cannot be cancelled, so the leader's work must check ``is_active`` or sleep in ``wait``.
    """

    def __init__(self, runner: _Runner, term: embedding.Term) -> None:
        self._runner = runner
        self._term = term

    def __repr__(self) -> str:
        return repr(self._term)

    @property
    def fence(self) -> int:
        """The fencing token. It is larger than that of every earlier term of any node in the cluster."""
        return self._term.fence

    @property
    def is_active(self) -> bool:
        """Whether the replica still leads in this term, as far as it knows."""
        return self._term.is_active

    def wait(self, timeout: float | None = None) -> bool:
        """Wait until the term ends, and return whether it has ended.

        Args:
            timeout: The most seconds to wait. None waits without a limit.
        """
        timeout_s = None if timeout is None else timeout_checked(timeout)

        async def wait_for_end() -> None:
            async with asyncio.timeout(timeout_s):
                await self._term.wait()

        try:
            self._runner.call(wait_for_end())
        except Unavailable:  # The replica is closing.
            return True
        except TimeoutError:
            pass
        return not self.is_active


class _Call(Generic[_T]):
    """A coroutine that runs on the client's event loop while the calling thread waits for its result.

    ``concurrent.futures.Future`` is unsuitable because both threads take its lock. A signal handler that raises could
    leave that lock held and deadlock the event loop.
    """

    def __init__(self, coroutine: Coroutine[Any, Any, _T]) -> None:
        self._coroutine = coroutine
        self._task: asyncio.Task[_T] | None = None
        self._ended = threading.Lock()
        self._ended.acquire()
        self.is_done = False

    def begin(self) -> None:
        """Start the task. Must run on the event loop."""
        self._task = asyncio.get_running_loop().create_task(self._coroutine)
        self._task.add_done_callback(self._on_done)

    def cancel(self) -> None:
        """Cancel the task unless it has finished. Must run on the event loop."""
        if self._task is None:  # The calling thread was interrupted before it scheduled ``begin``.
            self._coroutine.close()
        else:
            self._task.cancel()

    def _on_done(self, task: asyncio.Task[_T]) -> None:
        if not task.cancelled():
            task.exception()  # Suppress asyncio's "exception was never retrieved" warning.
        self.is_done = True
        self._ended.release()

    def wait(self) -> _T:
        """Block the calling thread until the task finishes, and return its result."""
        self._ended.acquire()
        assert self._task is not None
        if self._task.cancelled():
            raise CancelledError
        return self._task.result()


class _Runner:
    """Runs an async client on an asyncio event loop in a background thread."""

    client: client_module.Client

    def __init__(
        self, connected: AbstractAsyncContextManager[client_module.Client], on_failed: Callable[[], None] = lambda: None
    ) -> None:
        self._on_failed = on_failed
        self._process = os.getpid()
        # Reentrant, because a signal handler or __del__ may call the client during a call.
        self._lock = threading.RLock()
        self._is_closed = False
        self._loop: asyncio.AbstractEventLoop
        self._leave: asyncio.Event
        self._task: asyncio.Task[Any] | None = None
        """The task that opens and closes the client, once the event loop runs."""
        self._started: Future[None] = Future()
        self._failure: BaseException | None = None
        self._thread = threading.Thread(target=self._thread_main, args=(connected,), name="replog client", daemon=True)

    def _thread_main(self, connected: AbstractAsyncContextManager[client_module.Client]) -> None:
        """Run the event loop, and pass any exception to the thread that waits in ``start`` or ``leave``."""
        try:
            with asyncio.Runner() as loop:
                loop.run(self._run(connected))
        except BaseException as error:
            if self._started.done():
                self._failure = error
                self._on_failed()
            else:
                self._started.set_exception(error)

    async def _run(self, connected: AbstractAsyncContextManager[client_module.Client]) -> None:
        self._loop = asyncio.get_running_loop()
        self._leave = asyncio.Event()
        self._task = asyncio.current_task()
        if self._is_closed:  # ``leave`` sets this flag before it reads ``_task``, so one side always sees the other.
            return
        try:
            async with connected as self.client:
                self._started.set_result(None)
                await self._leave.wait()
        finally:
            # The block also ends by itself, if an embedded replica fails. After ``leave``, avoid the lock: a signal
            # handler that raised may have left it held by the thread that now waits for this one.
            if not self._is_closed:
                with self._lock:
                    self._is_closed = True
            await asyncio.sleep(0)  # Let the calls start that were accepted before.
            calls = asyncio.all_tasks() - {asyncio.current_task()}
            if calls:  # Closing the client has already failed these calls.
                await asyncio.wait(calls, timeout=LEAVING_S)

    def _stop(self, task: asyncio.Task[Any]) -> None:
        """End the client's block, or cancel its startup, which can wait without a limit. Must run on the event loop."""
        self._leave.set()
        if not self._started.done():
            task.cancel()

    def start(self) -> None:
        self._thread.start()
        self._started.result()

    def call(self, coroutine: Coroutine[Any, Any, _T]) -> _T:
        """Run a coroutine on the client's event loop and return its result.

        Raises:
            Unavailable: The client is closed.
            RuntimeError: The call would block forever; see ``obstacle``.
        """
        if obstacle := self.obstacle():
            coroutine.close()
            raise RuntimeError(obstacle)
        call = _Call(coroutine)
        try:
            with self._lock:  # The lock ensures that no call starts after shutdown has begun.
                if self._is_closed:
                    coroutine.close()
                    raise Unavailable(LEFT if self._failure is None else f"this replica has failed: {self._failure}")
                self._loop.call_soon_threadsafe(call.begin)
            return call.wait()
        except BaseException:
            if not call.is_done:
                try:
                    self._loop.call_soon_threadsafe(call.cancel)  # The wait was interrupted, for example by Ctrl-C.
                except RuntimeError:  # the loop is closed
                    coroutine.close()
            raise

    def obstacle(self) -> str:
        """Return why a call from the current thread would block forever, or an empty string if it would not."""
        if os.getpid() != self._process:
            return (
                "this client was created before the process forked, and belongs to the parent: create one in each "
                "process"
            )
        if sys.is_finalizing():
            return "the interpreter is shutting down and the client's thread has stopped; make this call before exit"
        if threading.get_ident() == self._thread.ident:
            return "a blocking call from the client's own thread would deadlock; a __del__ may run in any thread"
        return ""

    def leave(self) -> None:
        """Close the client and join its thread. Do nothing in a forked child or at interpreter exit, where the thread
        is gone.
        """
        if os.getpid() != self._process or sys.is_finalizing():
            return
        with self._lock:
            self._is_closed = True
        if self._task is not None:
            with suppress(RuntimeError):  # A failure has already closed the loop.
                self._loop.call_soon_threadsafe(self._stop, self._task)
            # The garbage collector may close an unreferenced client from that client's own thread.
            if threading.get_ident() != self._thread.ident:
                self._thread.join()
        if self._failure is not None:
            raise self._failure


@contextmanager
def connect(
    endpoints: Sequence[str], *, name: str = "", options: ClientOptions | None = None, tls: TlsChoice = None
) -> Iterator[Client]:
    """Return a context manager for a blocking client. See ``replog.connect`` for the arguments and other errors.

    The client's background thread always runs asyncio, whichever event loop the rest of the program uses.

    Raises:
        RuntimeError: The process cannot start another thread.
        OSError: The process is out of file descriptors.
    """
    runner = _Runner(client_module.connect(endpoints, name=name, options=options, tls=tls))
    try:
        runner.start()
        yield Client(runner)
    finally:
        runner.leave()


class _Interrupter:
    """Ends a ``with`` block in the main thread as Ctrl-C does. Other threads cannot be interrupted."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._is_armed = threading.current_thread() is threading.main_thread()
        self.has_interrupted = False

    def interrupt(self) -> None:
        """Raise ``KeyboardInterrupt`` in the block, unless it has ended or the program handles ``SIGINT`` itself."""
        with self._lock:
            main = threading.main_thread().ident
            if self._is_armed and main and signal.getsignal(signal.SIGINT) is signal.default_int_handler:
                self.has_interrupted = True
                if sys.platform != "win32":  # no replica runs there
                    signal.pthread_kill(main, signal.SIGINT)

    def disarm(self) -> None:
        with self._lock:
            self._is_armed = False


@contextmanager
def open_replica(
    config: ReplicaConfig | str | Path,
    machine: StateMachine,
    *,
    options: ClientOptions | None = None,
    exit_on_failure: bool = False,
    code_fingerprint: str | None = None,
) -> Iterator[EmbeddedReplica]:
    """Return a context manager that runs a replica in background threads. See ``replog.open_replica`` for the
    arguments and other errors.

    If the replica fails, its calls raise ``Unavailable``, and leaving the block raises the replica's exception. A block
    in the main thread is also interrupted, as by Ctrl-C, unless the program has its own ``SIGINT`` handler.

    Raises:
        RuntimeError: The process cannot start another thread.
    """
    from .embedding import open_replica as open_async  # A program that only connects need not import the node.

    interrupter = _Interrupter()
    opened = open_async(
        config, machine, options=options, exit_on_failure=exit_on_failure, code_fingerprint=code_fingerprint
    )
    runner = _Runner(opened, interrupter.interrupt)
    try:
        try:
            runner.start()
            yield EmbeddedReplica(runner)
        finally:
            interrupter.disarm()
    finally:
        try:
            runner.leave()
        except Exception as failure:
            failure.__suppress_context__ |= interrupter.has_interrupted  # Hide the artificial KeyboardInterrupt.
            raise
