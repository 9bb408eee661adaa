"""An async and a blocking client whose commands run in a sandbox, and an event loop with virtual time."""

import asyncio
import selectors
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager
from datetime import timedelta
from types import SimpleNamespace
from typing import Any, Self

import anyio
import trio.testing

import replog
from replog import blocking
from replog.apply.execution.state_access import scan_range
from replog.client.waiters import current_loop
from replog.recipes import Locks, Queue
from replog.service.calls.methods import decode_request
from replog.testing import Sandbox

LEASE_S = 1000
LEASE = timedelta(seconds=LEASE_S)


class App(replog.Service):
    locks = Locks()
    mail = Queue[str](lease=LEASE, attempts_max=1)
    reports = Queue[str](lease=LEASE, attempts_max=1, time_limit=2 * LEASE)
    quick = Queue[str](attempts_max=1, time_limit=timedelta(milliseconds=200))


def rows(app: Sandbox, source: Any) -> list[Any]:
    """Return the values of a table, or of a selection of its rows."""
    stored = app._store.scan(*scan_range(source.watch_prefix, None, None))
    return [source.decode_change(key, value)[1] for key, value in stored]


def _snapshot(app: Sandbox, source: Any) -> SimpleNamespace:
    return SimpleNamespace(changes=[SimpleNamespace(value=value) for value in rows(app, source)])


class SandboxClient(replog.Client):
    """A client whose commands run in a sandbox at once, and are answered after ``latency_s``.

    Attributes:
        is_down: Whether commands hang.
        error, watch_error: The exceptions that commands and watches raise, if any.
        sent: The methods of the commands that have run.
    """

    def __init__(self, app: Sandbox) -> None:
        self._loop, self._refusal = current_loop(), None
        self.app, self._started, self._started_s = app, app.now, self._loop.now_s()
        self.latency_s = 1.0
        self.is_down = False
        self.error: type[Exception] | None = None
        self.watch_error: type[Exception] | None = None
        self.replies_to_lose = 0
        self.sent: list[str] = []

    def catch_up(self) -> None:
        """Move log time to the time of the event loop."""
        now = self._started + timedelta(seconds=int(self._loop.now_s() - self._started_s))
        self.app.advance(max(now - self.app.now, timedelta(0)))

    async def submit(self, payload: bytes, *, timeout: float | None = None) -> replog.Receipt:  # noqa: ASYNC109
        if self.is_down:
            await anyio.sleep_forever()
        if self.error is not None:
            raise self.error("the command was refused")
        self.sent.append(decode_request(payload).method)
        assert len(self.sent) < 100, "the caller is in an endless loop"
        self.catch_up()
        receipt = self.app.submit(payload)
        await anyio.sleep(self.latency_s)
        if self.replies_to_lose:
            self.replies_to_lose -= 1
            raise replog.OutcomeUnknown("the reply was lost")
        return receipt

    async def query(self, request: bytes, **_: Any) -> bytes:  # type: ignore[override]
        return self.app.query(request)

    @asynccontextmanager
    async def watch(self, source: Any) -> AsyncIterator[Any]:  # type: ignore[override]
        if self.watch_error is not None:
            raise self.watch_error("the watch was refused")
        yield _Snapshots(self, source)

    def job(self) -> tuple[str, int] | None:
        """Return the state and the failures of the first job."""
        job = self.app.call(App.mail.get, 1)
        return job and (job.state, job.failures)


class _Snapshots:
    """A watch that yields its rows again and again."""

    def __init__(self, client: SandboxClient, source: Any) -> None:
        self._client, self._source, self._pause_s = client, source, 0.5

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> SimpleNamespace:
        await anyio.sleep(self._pause_s)
        self._pause_s *= 1.5
        self._client.catch_up()
        return _snapshot(self._client.app, self._source)


class BlockingSandboxClient(blocking.Client):
    """A blocking client whose commands run in a sandbox. Log time stands still, so only the client ends a lease.

    Attributes:
        error: The exception that commands raise, if any.
        on_applied: Called after each command has run.
        sent: The methods of the commands that have run.
        is_watching: Set when a watch has first found nothing to report.
    """

    def __init__(self) -> None:
        self.app = Sandbox(App())
        self.error: type[Exception] | None = None
        self.on_applied: Callable[[], object] = lambda: None
        self.sent: list[str] = []
        self.is_watching = threading.Event()
        self._sandbox_lock = threading.Lock()

    def submit(self, payload: bytes, *, timeout: float | None = None) -> replog.Receipt:
        if self.error is not None:
            raise self.error("the command was refused")
        with self._sandbox_lock:
            receipt = self.app.submit(payload)
            self.sent.append(decode_request(payload).method)
        self.on_applied()
        return receipt

    def submit_many(self, payloads: Any, *, timeout: float | None = None) -> list[replog.Receipt]:
        return [self.submit(payload) for payload in payloads]

    def query(self, request: bytes, **_: Any) -> bytes:  # type: ignore[override]
        with self._sandbox_lock:
            return self.app.query(request)

    def watch(self, source: Any) -> Any:  # type: ignore[override]
        return _BlockingSnapshots(self, source)


class _BlockingSnapshots:
    """A blocking watch that yields its rows again and again, until it is closed."""

    def __init__(self, client: BlockingSandboxClient, source: Any) -> None:
        self._client, self._source, self._is_closed = client, source, False

    def __iter__(self) -> Iterator[SimpleNamespace]:
        while not self._is_closed:
            with self._client._sandbox_lock:
                snapshot = _snapshot(self._client.app, self._source)
            yield snapshot
            self._client.is_watching.set()
            time.sleep(0.005)

    def close(self) -> None:
        self._is_closed = True

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class JumpingSelector(selectors.DefaultSelector):
    """Moves a virtual clock forward instead of waiting."""

    now_s = 0.0

    def select(self, timeout: float | None = None) -> Any:
        if ready := super().select(0):
            return ready
        assert timeout is not None, "every task waits forever"
        self.now_s += timeout
        return []

    def new_loop(self) -> asyncio.AbstractEventLoop:
        """Return an event loop that runs on this selector and its clock."""
        loop = asyncio.SelectorEventLoop(self)
        loop.time = lambda: self.now_s  # type: ignore[method-assign]
        return loop


def run(
    library: str,
    body: Callable[[SandboxClient, Callable[[float], None]], Awaitable[None]],
    new_sandbox: Callable[[App], Sandbox] = Sandbox,
) -> None:
    """Run ``body`` with a client, and with a function that passes time as synchronous work does."""
    clock = trio.testing.MockClock(autojump_threshold=0)
    selector = JumpingSelector()

    def stall(seconds: float) -> None:
        clock.jump(seconds)
        selector.now_s += seconds

    async def main() -> None:
        client = SandboxClient(new_sandbox(App()))
        client.app.call(App.mail.push, "hello")
        with anyio.fail_after(100 * LEASE_S):
            await body(client, stall)

    with selector:
        options = {"clock": clock} if library == "trio" else {"loop_factory": selector.new_loop}
        anyio.run(main, backend=library, backend_options=options)
