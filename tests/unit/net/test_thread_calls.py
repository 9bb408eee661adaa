"""A blocking call in a thread returns its outcome under both event loops, and can be abandoned."""

import errno
import threading

import anyio
import anyio.to_thread
import pytest

from replog.net.thread_calls import call_in_thread
from replog.process import thread_start

each_backend = pytest.mark.parametrize("backend", ["trio", "asyncio"])


@each_backend
def test_the_caller_gets_the_result_or_the_error(backend: str) -> None:
    assert anyio.run(call_in_thread, "work", lambda: threading.current_thread().name, backend=backend) == "work"
    with pytest.raises(ZeroDivisionError):
        anyio.run(call_in_thread, "work", lambda: 1 / 0, backend=backend)


@each_backend
def test_a_cancelled_caller_does_not_wait(backend: str) -> None:
    may_end = threading.Event()

    async def main() -> bool:
        with anyio.move_on_after(0.01) as scope:
            await call_in_thread("work", may_end.wait)
        return scope.cancelled_caught

    try:
        assert anyio.run(main, backend=backend)
    finally:
        may_end.set()


@each_backend
def test_a_call_counts_against_the_limit_on_threads(backend: str) -> None:
    async def main() -> int:
        limiter = anyio.to_thread.current_default_thread_limiter()
        return await call_in_thread("work", lambda: limiter.borrowed_tokens)

    assert anyio.run(main, backend=backend) == 1


def test_a_lack_of_threads_is_an_error_of_the_system(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(thread_start, "has_memory", lambda _size: False)
    with pytest.raises(OSError, match="can't start new thread") as caught:
        anyio.run(call_in_thread, "work", print, backend="trio")
    assert caught.value.errno == errno.EAGAIN
