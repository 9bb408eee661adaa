"""A blocked, full or closed stderr loses log lines and has no other effect on a node."""

import contextlib
import os
import select
import threading
from collections.abc import Callable, Iterator

import pytest

from replog.cli.kit import log_sink
from replog.cli.kit.log_sink import LogSink
from replog.process.resource_limits import losses
from tests.polling import wait_until

LINE = "x" * 99 + "\n"

DEADLINE_S = 120


@pytest.fixture(autouse=True)
def patient_exit(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make ``leave`` wait for the writer thread, which would otherwise count its losses during the next test."""
    monkeypatch.setattr(log_sink, "EXIT_FLUSH_S", DEADLINE_S)


@pytest.fixture
def pipe() -> Iterator[tuple[int, int]]:
    """Provide the read and write descriptors of a pipe that has no background reader."""
    reader, writer = os.pipe()
    yield reader, writer
    for descriptor in (reader, writer):
        with contextlib.suppress(OSError):
            os.close(descriptor)


def read_all(reader: int) -> None:
    while os.read(reader, 2**16):
        pass


@pytest.mark.parametrize("encoding", ["utf-8", "ascii", "utf-16"])
def test_lines_are_flushed_at_exit_in_the_streams_encoding(pipe: tuple[int, int], encoding: str) -> None:
    """Lines written just before exit are flushed, and all lines use the stream's encoding."""
    reader, writer = pipe
    sink = LogSink(writer, encoding=encoding)
    for number in range(200):
        assert sink.write(f"line {number} \udcff\n") > 0
    sink.leave()
    os.close(writer)
    told = os.read(reader, 2**16).decode(encoding)
    assert told.splitlines() == [f"line {number} \\udcff" for number in range(200)]


def test_a_blocked_reader_causes_dropped_lines_instead_of_blocking(
    pipe: tuple[int, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    """With a blocked reader, the buffer stays bounded, dropped lines are counted, and the final flush returns."""
    reader, writer = pipe
    sink = LogSink(writer, bytes_max=50_000)
    before = losses["log_lines_lost"]
    for _ in range(5_000):
        sink.write(LINE)
    lost = losses["log_lines_lost"] - before
    assert 0 < 5_000 - lost < 2_000
    assert sink._waiting_bytes <= 50_000
    with monkeypatch.context() as brief:
        brief.setattr(log_sink, "EXIT_FLUSH_S", 0.01)
        sink.leave()
    os.close(reader)
    sink.leave()


def test_dropped_lines_are_reported_once_writes_succeed_again(pipe: tuple[int, int]) -> None:
    """Dropped lines are reported once writes succeed again, possibly in several reports that add up to the total."""
    reader, writer = pipe
    sink = LogSink(writer, bytes_max=50_000)
    told: list[int] = []
    before = losses["log_lines_lost"]
    sink.on_lost = told.append
    for _ in range(5_000):
        sink.write(LINE)
    thread = threading.Thread(target=read_all, args=(reader,))
    thread.start()

    def is_told() -> bool:
        sink.write("on\n")
        return bool(told) and sum(told) == losses["log_lines_lost"] - before

    wait_until(is_told)
    assert sum(told) > 3_000
    sink.leave()
    os.close(writer)
    thread.join(DEADLINE_S)


def test_lines_for_a_closed_pipe_are_counted_as_lost(pipe: tuple[int, int]) -> None:
    """The first write detects the closed pipe. Later lines are only counted as lost."""
    reader, writer = pipe
    os.close(reader)
    sink = LogSink(writer)
    before = losses["log_lines_lost"]
    sink.write(LINE)
    wait_until(lambda: sink._is_gone)
    for _ in range(10):
        sink.write(LINE)
    assert losses["log_lines_lost"] - before == 11
    sink.leave()


def test_a_full_disk_drops_lines_but_does_not_disable_the_sink() -> None:
    """On a full disk the line is counted as lost, but the sink does not give up on the descriptor."""
    with open("/dev/full", "wb") as full:
        sink = LogSink(full.fileno())
        before = losses["log_lines_lost"]
        sink.write(LINE)
        wait_until(lambda: losses["log_lines_lost"] == before + 1)
        assert not sink._is_gone
        sink.leave()


def test_the_sink_pauses_after_a_write_error(monkeypatch: pytest.MonkeyPatch) -> None:
    """After a write error the sink pauses and buffers new lines, so that retries on a full disk do not waste CPU."""
    monkeypatch.setattr(log_sink, "_PAUSE_S", 3600.0)
    with open("/dev/full", "wb") as full:
        sink = LogSink(full.fileno())
        wait_for, checks = sink._changed.wait_for, list[tuple[bool, float]]()

        def pause(is_over: Callable[[], bool], timeout_s: float) -> bool:
            def check() -> bool:
                checks.append((is_over(), timeout_s))
                return checks[-1][0]

            return wait_for(check, timeout_s)

        monkeypatch.setattr(sink._changed, "wait_for", pause)
        before = losses["log_lines_lost"]
        sink.write(LINE)
        wait_until(lambda: checks)
        sink.write(LINE)  # wakes the writer thread, which must keep pausing
        wait_until(lambda: len(checks) > 1)
        assert checks == [(False, 3600.0)] * 2
        assert losses["log_lines_lost"] == before + 1
        sink.leave()
        wait_until(lambda: losses["log_lines_lost"] == before + 2)


class _NoThread:
    """A replacement for ``threading.Thread`` that fails to start, as in a process at its thread limit."""

    def __init__(self, **_named: object) -> None: ...

    def start(self) -> None:
        raise RuntimeError("can't start new thread")


def test_without_a_writer_thread_the_caller_writes_without_blocking(
    pipe: tuple[int, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without a writer thread, the caller writes what fits without blocking. The rest follows later, in order."""
    reader, writer = pipe
    os.set_blocking(reader, False)
    lines = [f"{number} {'x' * 3 * select.PIPE_BUF}\n" for number in range(8)]  # more than a pipe holds
    with monkeypatch.context() as full:
        full.setattr(threading, "Thread", _NoThread)
        sink = LogSink(writer)
        for line in lines[:-1]:
            sink.write(line)
        told = os.read(reader, 2**20)
    assert told.startswith(lines[0].encode())
    sink.write(lines[-1])
    sink.leave()
    told += os.read(reader, 2**20)
    assert told.decode() == "".join(lines)


@pytest.mark.parametrize("error", ["closed", "reader gone"])
def test_without_a_writer_thread_a_closed_output_does_not_raise(
    pipe: tuple[int, int], monkeypatch: pytest.MonkeyPatch, error: str
) -> None:
    """Without a writer thread, neither ``write`` nor ``leave`` raises on a closed descriptor or a broken pipe."""
    monkeypatch.setattr(threading, "Thread", _NoThread)
    os.close(pipe[error == "closed"])
    sink = LogSink(pipe[1])
    sink.write(LINE)
    sink.leave()
