"""Starting a thread fails with an error, and never waits forever."""

import threading
from queue import SimpleQueue
from unittest.mock import Mock

import pytest

from replog.process import thread_start
from replog.process.resource_limits import exhaustion_errno
from replog.process.thread_start import start_thread

DEADLINE_S = 60.0


def test_the_thread_is_an_ordinary_daemon_thread() -> None:
    seen: list[threading.Thread] = []
    thread = start_thread("work", lambda: seen.append(threading.current_thread()))
    thread.join(DEADLINE_S)
    assert (seen, thread.name, thread.daemon) == ([thread], "work", True)


def test_no_thread_is_started_without_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(thread_start, "has_memory", lambda _size: False)
    with pytest.raises(RuntimeError) as caught:
        start_thread("work", print)
    assert exhaustion_errno(caught.value)


def test_a_refusal_of_the_system_ends_the_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(thread_start, "START_POLLS_MAX", 10**9)
    monkeypatch.setattr(threading.Thread, "start", Mock(side_effect=RuntimeError))
    with pytest.raises(RuntimeError):
        start_thread("work", print)


def test_a_thread_that_does_not_report_its_start_fails_and_never_runs(monkeypatch: pytest.MonkeyPatch) -> None:
    may_start = threading.Event()
    started: SimpleQueue[threading.Thread] = SimpleQueue()
    start = threading.Thread.start

    def start_late(thread: threading.Thread) -> None:
        may_start.wait(DEADLINE_S)
        start(thread)
        started.put(thread)

    monkeypatch.setattr(thread_start, "START_POLL_S", 0.0001)
    monkeypatch.setattr(threading.Thread, "start", start_late)
    run = Mock()
    with pytest.raises(RuntimeError) as caught:
        start_thread("work", run)
    may_start.set()
    started.get(timeout=DEADLINE_S).join(DEADLINE_S)
    assert exhaustion_errno(caught.value)
    run.assert_not_called()
