"""``SandboxActivity``: the threads and tasks that wait for a change in one sandbox, and what its workers are doing."""

import math
import queue
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Final, NamedTuple
from weakref import WeakKeyDictionary

import anyio

from .lease_tasks import from_any_thread

LOCK: Final = threading.RLock()
"""Guards every sandbox. One lock serves them all, so that a sandbox can be copied."""
QUIET_TURNS: Final = 30
"""Async workers count as idle once the event loop has turned this often without a change.

That gives a task which was just created the time to start its loop, or to enter the block of its job.
"""
RECHECK_S: Final = 0.05
"""How often a waiting worker checks whether the others are idle. A thread that ends sends no notification."""


class Loop(NamedTuple):
    """A worker's loop over jobs. While it waits for one, ``is_woken`` tells whether it has reason to ask again."""

    thread: threading.Thread
    is_woken: Callable[[], bool] | None = None


class SandboxActivity:
    """The waiters and workers of one sandbox. Hold ``LOCK`` to change an attribute, and call ``notify`` afterwards.

    Attributes:
        on_idle: Set during ``Sandbox.until_idle``. It moves the clock to the next timer, or returns False.
        loops: The workers' loops, each under an object that lives as long as its iterator.
        blocks: The number of jobs whose block is running, or whose end is being reported.
        idle_count: How often all workers were idle with no work left. A worker that sees it change leaves its loop.
    """

    def __init__(self) -> None:
        self.on_idle: Callable[[], bool] | None = None
        self.loops: WeakKeyDictionary[object, Loop] = WeakKeyDictionary()
        self.blocks = self.idle_count = self._changes = 0
        self._listeners: dict[Callable[[], object], None] = {}

    def notify(self) -> None:
        """Make every waiter test its condition again. This takes no lock, so a signal handler may call it."""
        self._changes += 1
        for listener in self._listeners.copy():
            listener()

    def forget_own_loops(self) -> None:
        """Forget the loops that this thread has left with ``break``, although it still has their iterators."""
        for key, loop in list(self.loops.items()):
            if loop == Loop(threading.current_thread()):
                del self.loops[key]

    def wait(self, is_over: Callable[[], object], until_s: float = math.inf, *, is_worker: bool = False) -> None:
        """Block until ``is_over`` returns true, or ``time.monotonic`` reaches ``until_s``."""
        changes: queue.SimpleQueue[None] = queue.SimpleQueue()
        with self._listening(lambda: changes.put(None)):
            while not _locked(is_over) and time.monotonic() < until_s:
                if is_worker:
                    self._settle(self._changes)
                with suppress(queue.Empty):
                    changes.get(timeout=RECHECK_S)

    async def wait_async(self, is_over: Callable[[], object], *, is_worker: bool = False) -> None:
        """Wait until ``is_over`` returns true. A change may come from any thread."""
        changed = anyio.Event()
        with self._listening(from_any_thread(lambda: changed.set())):
            await anyio.lowlevel.checkpoint()
            while not _locked(is_over):
                is_settling = is_worker and self.on_idle is not None
                changes = self._changes
                if is_settling and _locked(self._is_idle):
                    await self._settle_if_quiet(changes)
                with anyio.move_on_after(RECHECK_S if is_settling else math.inf):
                    await changed.wait()
                # Under asyncio, anyio cancels no task whose wait has ended. A change in every turn would starve that.
                await anyio.lowlevel.checkpoint_if_cancelled()
                changed = anyio.Event()

    async def _settle_if_quiet(self, changes: int) -> None:
        for _ in range(QUIET_TURNS):
            await anyio.lowlevel.checkpoint()
            if changes != self._changes:
                return
        self._settle(changes)

    def _is_idle(self) -> bool:
        """Return whether no worker can go on. A loop cannot if its thread has ended, or waits in another loop."""
        loops = list(self.loops.values())
        waiting = {loop.thread for loop in loops if loop.is_woken is not None}

        def can_go_on(loop: Loop) -> bool:
            if loop.is_woken is not None:
                return loop.is_woken()
            return loop.thread.is_alive() and loop.thread not in waiting

        return not self.blocks and not any(can_go_on(loop) for loop in loops)

    def _settle(self, changes: int) -> None:
        """If all workers are idle and nothing has changed, move the clock on or else end the workers' loops."""
        with LOCK:
            if self.on_idle is not None and changes == self._changes and self._is_idle():
                self.idle_count += not self.on_idle()
                self.notify()

    @contextmanager
    def _listening(self, listener: Callable[[], object]) -> Iterator[None]:
        try:
            self._listeners[listener] = None
            yield
        finally:
            self._listeners.pop(listener, None)


def _locked(read: Callable[[], object]) -> object:
    with LOCK:
        return read()
