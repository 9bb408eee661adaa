"""Non-blocking standard input, and the errors when the input or the cluster fails between two lines."""

import os
import select
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from replog.cli.inputs import payloads
from replog.client import Receipt
from replog.errors import Unavailable
from tests.unit.cli.conftest import Replog


@pytest.fixture
def pieces(monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[..., None]]:
    """Replace stdin with a non-blocking pipe, and provide a function that queues pieces for it.

    Each piece, and then the end of file, arrives only when the reader has found the pipe empty and waits.
    """
    reader, writer = os.pipe()
    os.set_blocking(reader, False)
    queued: list[bytes] = []

    def feed_and_select(*descriptors: list[int]) -> object:
        source.write(queued.pop(0)) if queued else source.close()
        return select.select(*descriptors)

    with open(reader) as stdin, open(writer, "wb", buffering=0) as source:
        monkeypatch.setattr("sys.stdin", stdin)
        monkeypatch.setattr(payloads, "select", SimpleNamespace(select=feed_and_select))
        yield lambda *pieces: queued.extend(pieces)


def test_a_non_blocking_stdin_is_read_to_end_of_file(pieces: Callable[..., None]) -> None:
    """The reader waits for end of file. Otherwise it would submit a truncated command."""
    pieces(b"one ", b"command")
    assert payloads.single(None, is_hex=False) == b"one command"


async def test_a_non_blocking_stdin_yields_only_complete_lines(pieces: Callable[..., None]) -> None:
    """Complete lines are yielded as they arrive, and a partial line waits for its remainder."""
    pieces(b"a\nb", b"b\n")
    assert [group async for group in payloads.lines(is_hex=False)] == [[b"a"], [b"bb"]]


class FailingClient:
    """A fake client that raises ``Unavailable`` after ``count`` successful submissions."""

    def __init__(self, count: int, monkeypatch: pytest.MonkeyPatch) -> None:
        self._count = count
        monkeypatch.setattr("replog.cli.data.submit.connect", self._connect)

    @asynccontextmanager
    async def _connect(self, *_arguments: object, **_named: object) -> AsyncIterator[FailingClient]:
        yield self

    async def submit_many(self, payloads: Sequence[bytes], *, timeout: float) -> list[Receipt]:  # noqa: ASYNC109
        self._count -= 1
        if self._count < 0:
            raise Unavailable("nobody answers.")
        return [Receipt(payload, 1, 0) for payload in payloads]


@pytest.mark.slow
@pytest.mark.parametrize(("count", "code"), [(0, 3), (1, 6)])
def test_a_failure_after_some_lines_were_applied_exits_with_6(
    replog: Replog, pieces: Callable[..., None], monkeypatch: pytest.MonkeyPatch, count: int, code: int
) -> None:
    """After some lines were applied, a failure exits with 6. Exit code 3 would make a script resend all lines."""
    FailingClient(count, monkeypatch)
    pieces(b"a\n", b"b\n")
    done = replog("submit", "--lines")
    assert (done.code, done.out) == (code, "a\n" * count)
    assert "nobody answers" in done.err


def test_thread_exhaustion_after_a_line_was_applied_exits_with_6(
    replog: Replog, pieces: Callable[..., None], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Running out of threads after a line was applied also exits with 6, not with the retryable code 3."""
    pieces()
    arrived = [b"a\n"]

    def read(_stdin: int) -> bytes:
        if arrived:
            return arrived.pop()
        raise RuntimeError("can't start new thread")

    FailingClient(9, monkeypatch)
    monkeypatch.setattr(payloads, "read_available", read)
    done = replog("submit", "--lines")
    assert (done.code, done.out) == (6, "a\n")
    assert "can't start new thread, after the first 1 lines were done" in done.err
