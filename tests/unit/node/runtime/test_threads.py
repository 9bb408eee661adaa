"""Work in a thread is always awaited, except in a forked child, which has no such thread."""

import threading

import pytest
import trio
import trio.testing

from replog.node.runtime import threads
from replog.node.runtime.threads import worker_thread


async def test_a_worker_returns_the_result_or_raises_the_exception_and_ends_with_its_block() -> None:
    with worker_thread() as worker:
        thread = await worker.run(threading.current_thread)
        with pytest.raises(ZeroDivisionError):
            await worker.run(lambda: 1 // 0)
        assert await worker.run(threading.current_thread) is thread is not threading.current_thread()
    thread.join(60)
    assert not thread.is_alive()


async def test_a_cancelled_caller_waits_for_the_thread_to_finish() -> None:
    """A cancelled caller waits until the thread's work is finished."""
    may_end, has_ended = threading.Event(), threading.Event()

    def work() -> None:
        may_end.wait()
        has_ended.set()

    with worker_thread() as worker:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(worker.run, work)
            await trio.testing.wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()
            trio.lowlevel.current_trio_token().run_sync_soon(may_end.set)
    assert has_ended.is_set()


async def test_a_lack_of_memory_delays_a_result_and_repeats_no_work(monkeypatch: pytest.MonkeyPatch) -> None:
    deliver, errors, calls = trio.lowlevel.TrioToken.run_sync_soon, [MemoryError()] * 2, []

    def deliver_later(*arguments, **options) -> None:
        if errors and threading.current_thread().name == "replog-work":
            raise errors.pop()
        deliver(*arguments, **options)

    monkeypatch.setattr(threads, "_NO_MEMORY_PAUSE_S", 0.0)
    monkeypatch.setattr(trio.lowlevel.TrioToken, "run_sync_soon", deliver_later)
    with worker_thread() as worker:
        await worker.run(calls.append, 1)
    assert (calls, errors) == ([1], [])
