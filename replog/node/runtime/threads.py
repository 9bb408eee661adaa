"""Run blocking work in a thread, and retry if the operating system cannot start one.

The caller waits for started work even when it is cancelled, so that a disk job never finishes unobserved. The exception
is a forked child process, in which the thread does not exist. Work is never started twice.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any, TypeVar

import trio

from replog.process.fork import own
from replog.process.resource_limits import exhaustion_errno

_T = TypeVar("_T")
_NO_THREAD_PAUSE_S = 0.1


@trio.lowlevel.enable_ki_protection
async def in_thread(work: Callable[..., _T], *arguments: Any, limiter: trio.CapacityLimiter) -> _T:
    """Call ``work`` in a thread and return its result. If no thread can be started, wait and try again."""
    async with limiter:
        while True:
            waiting = _Waiting()
            try:
                trio.lowlevel.start_thread_soon(lambda: work(*arguments), waiting.deliver, name="replog-work")
            except RuntimeError as error:
                if not exhaustion_errno(error):
                    raise
            else:
                result: _T = await waiting.result()
                return result
            await trio.sleep(_NO_THREAD_PAUSE_S)


class _Waiting:
    """A trio task that is waiting for a thread's result."""

    def __init__(self) -> None:
        self._task = trio.lowlevel.current_task()
        self._loop = trio.lowlevel.current_trio_token()
        self._cancel: Callable[[], Any] | None = None
        self._is_alone = self._is_over = False
        own(self)

    async def result(self) -> Any:
        result = await trio.lowlevel.wait_task_rescheduled(self._on_cancelled)
        if self._is_alone and self._cancel is not None:
            self._cancel()
        return result

    def deliver(self, result: Any) -> None:
        """Pass the outcome to the waiting task. Called on the worker thread."""
        with suppress(trio.RunFinishedError):
            self._loop.run_sync_soon(self._end, result)

    def _on_cancelled(self, cancel: Callable[[], Any]) -> trio.lowlevel.Abort:
        self._cancel = cancel
        self._is_over = self._is_alone
        return trio.lowlevel.Abort.SUCCEEDED if self._is_alone else trio.lowlevel.Abort.FAILED

    def _end(self, *result: Any) -> None:
        if not self._is_over:
            self._is_over = True
            trio.lowlevel.reschedule(self._task, *result)

    def on_forked(self) -> None:
        """Allow cancellation in a forked child, and release the task now if it was already cancelled."""
        self._is_alone = True
        with suppress(RuntimeError):  # the event loop belongs to another thread, which the child lacks too
            if self._cancel is not None and trio.lowlevel.current_trio_token() is self._loop:
                self._end()
