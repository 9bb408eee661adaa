"""Work in a thread is always awaited, except in a forked child, which has no such thread."""

from __future__ import annotations

import threading

import pytest
import trio
import trio.testing

from replog.node.runtime import threads
from replog.node.runtime.threads import in_thread


async def test_in_thread_returns_the_result_or_raises_the_exception() -> None:
    """``in_thread`` runs the function on another thread, and returns its result or raises its exception."""
    limiter = trio.CapacityLimiter(1)
    assert await in_thread(threading.get_ident, limiter=limiter) != threading.get_ident()
    with pytest.raises(ZeroDivisionError):
        await in_thread(lambda: 1 // 0, limiter=limiter)
    assert limiter.borrowed_tokens == 0


async def test_a_cancelled_caller_waits_for_the_thread_to_finish() -> None:
    """A cancelled caller waits until the thread's work is finished."""
    may_end, has_ended = threading.Event(), threading.Event()

    def work() -> None:
        may_end.wait()
        has_ended.set()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(lambda: in_thread(work, limiter=trio.CapacityLimiter(1)))
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
        trio.lowlevel.current_trio_token().run_sync_soon(may_end.set)
    assert has_ended.is_set()


async def test_in_thread_retries_if_a_thread_cannot_be_started(monkeypatch: pytest.MonkeyPatch) -> None:
    """``in_thread`` retries if the system cannot start a thread, and raises any other error unchanged."""
    start, errors = trio.lowlevel.start_thread_soon, [RuntimeError("can't start new thread")] * 2

    def start_later(*arguments: object, **options: object) -> None:
        if errors:
            raise errors.pop()
        start(*arguments, **options)  # type: ignore[arg-type]

    monkeypatch.setattr(threads, "_NO_THREAD_PAUSE_S", 0.0)
    monkeypatch.setattr(trio.lowlevel, "start_thread_soon", start_later)
    assert await in_thread(lambda: 1, limiter=trio.CapacityLimiter(1)) == 1
    errors.append(RuntimeError("something else"))
    with pytest.raises(RuntimeError, match="something else"):
        await in_thread(lambda: 1, limiter=trio.CapacityLimiter(1))
