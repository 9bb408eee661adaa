"""The client's side of a lease, shared by locks and jobs: retries, renewal, and the block that holds it.

A lease ends in log time, which the client cannot read. The client therefore counts from the moment at which it *sent*
the last successful renewal, and gives the lease up a little early. A paused process can still overrun its lease, so a
resource that must be protected checks a fencing token (Kleppmann, "How to do distributed locking", 2016).

The logic is async, on anyio. With a blocking client it runs on that client's event loop.
"""

from __future__ import annotations

import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from datetime import timedelta
from typing import Any, Final, TypeVar

import anyio

from replog import blocking
from replog.client import Client
from replog.errors import OutcomeUnknown, Overloaded, Rejected, ReplogError, SessionExpired, StorageFull, Unavailable

_T = TypeVar("_T")

RENEW_AFTER: Final = 1 / 3
"""The share of a lease after which the client renews it."""
TRUSTED_FOR: Final = 0.9
"""The share of a lease after which the client considers it lost. The rest allows for clock drift."""
GRANTED_WITHIN: Final = 0.75
"""The share of a lease within which its grant must arrive. A later one leaves too little time to start the block."""
LATE_REPLIES_MAX: Final = 10
"""After this many late replies in a row, the lease is too short to use. A failover causes only one or two."""
RETRY_PAUSE_S: Final = 0.1
GIVE_BACK_TIMEOUT_S: Final = 2.0
"""How long a cancelled task tries to end its lease. After that the lease expires by itself."""
DURATION_MAX: Final = timedelta(days=365_000)
"""Longer durations, such as ``timedelta.max``, count as this one, so that their end fits a ``datetime``."""
_TRANSIENT: Final = (Unavailable, Overloaded, StorageFull, OutcomeUnknown, SessionExpired)


class LeaseLost(Rejected):
    """The lease on a lock or a job has ended, so another client may have it."""


def duration_checked(name: str, duration: timedelta) -> timedelta:
    """Return a command's duration, limited to ``DURATION_MAX``. Reject the command if it is zero or negative."""
    if duration <= timedelta(0):
        raise Rejected(f"{name} must be positive, not {duration.total_seconds():g} seconds")
    return min(duration, DURATION_MAX)


def seconds_of(name: str, duration: object) -> float:
    """Validate a duration on the caller's side, and return it in seconds."""
    if not isinstance(duration, timedelta):
        raise TypeError(f"{name} must be a datetime.timedelta, not {type(duration).__name__}")
    if duration <= timedelta(0):
        raise ValueError(f"{name} must be positive, not {duration.total_seconds():g} seconds")
    return min(duration, DURATION_MAX).total_seconds()


class Link:
    """Wraps an async or a blocking client, so that locks and queues can use either kind through the same async code."""

    def __init__(self, client: Client | blocking.Client) -> None:
        if not isinstance(client, (Client, blocking.Client)):
            raise TypeError(f"client must be a replog client or an embedded replica, not {type(client).__name__}")
        self._runner = client._runner if isinstance(client, blocking.Client) else None
        self.client: Client = client._runner.client if isinstance(client, blocking.Client) else client

    def expect(self, *, is_blocking: bool) -> None:
        """Raise ``TypeError`` if a blocking ``with`` or ``for`` uses an async client, or the reverse."""
        if is_blocking != (self._runner is not None):
            kind, advice = (
                ("an async", "`async with` or `async for`") if is_blocking else ("a blocking", "`with` or `for`")
            )
            raise TypeError(f"this lock or queue was given {kind} client; use {advice}")

    def block_on(self, coroutine: Coroutine[Any, Any, _T]) -> _T:
        """Run a coroutine on the blocking client's event loop."""
        assert self._runner is not None
        return self._runner.call(coroutine)

    async def retry(self, attempt: Callable[[], Awaitable[_T]]) -> _T:
        """Repeat an idempotent operation through outages, until it succeeds or the client is closed."""
        while True:
            try:
                return await attempt()
            except _TRANSIENT:
                self.client._check_usable()
            await anyio.sleep(RETRY_PAUSE_S)

    async def wait_for(self, source: Any, is_wanted: Callable[[Any], bool]) -> None:
        """Watch the one table row that ``source`` selects, and return when ``is_wanted`` accepts its value."""

        async def watch() -> None:
            async with self.client.watch(source) as batches:
                async for batch in batches:
                    if batch.changes and is_wanted(batch.changes[-1].value):
                        return
            self.client._check_usable()

        await self.retry(watch)

    async def give_back(self, attempt: Callable[[], Awaitable[object]]) -> bool:
        """Try for a short time to end a lease, even in a cancelled task. Return whether the cluster answered."""
        with anyio.move_on_after(GIVE_BACK_TIMEOUT_S, shield=True), suppress(ReplogError):
            await self.retry(attempt)
            return True
        return False


class RoundTrips:
    """Checks that the replies to a client's requests for a lease arrive while the lease is still usable.

    Args:
        name: The argument that sets the length of the lease, for the error message.
    """

    def __init__(self, name: str, length_s: float) -> None:
        self._name, self._length_s = name, length_s
        self._late_replies = 0

    def check(self, sent_s: float) -> bool:
        """Return whether a reply that has just arrived is in time. Raise ``ValueError`` if replies keep being late."""
        took_s = anyio.current_time() - sent_s
        is_in_time = took_s < self._length_s * GRANTED_WITHIN
        self._late_replies = 0 if is_in_time else self._late_replies + 1
        if self._late_replies >= LATE_REPLIES_MAX:
            raise ValueError(
                f"a {self._name} of {self._length_s:g} seconds is too short: {LATE_REPLIES_MAX} replies in a row came "
                f"too late to use it, the last after {took_s:.3g} seconds; choose a longer {self._name}"
            )
        return is_in_time


class Renewal:
    """Keeps one lease alive.

    Args:
        renew: Extends the lease, and returns False if it has already ended.
        sent_s: When the request that granted the lease was sent, on the event loop's clock.
    """

    def __init__(self, link: Link, renew: Callable[[], Awaitable[bool]], length_s: float, sent_s: float) -> None:
        self._link, self._renew, self._length_s, self._sent_s = link, renew, length_s, sent_s
        self._is_lost = self._is_finished = False

    @property
    def is_lost(self) -> bool:
        """Whether the lease is lost. The answer is final once it is True, or once the block has ended.

        This reads the clock, because the renewing task does not run during synchronous work or a pause of the process.
        """
        if not self._is_finished and self._link.client._loop.now_s() > self.deadline_s:
            self._is_lost = True
        return self._is_lost

    def _finish(self) -> None:
        """Record whether the lease has lasted until the end of the block."""
        self._is_lost, self._is_finished = self.is_lost, True

    @property
    def deadline_s(self) -> float:
        """When the lease counts as lost unless it is renewed, on the event loop's clock."""
        return self._sent_s + self._length_s * TRUSTED_FOR

    async def _keep(self) -> None:
        """Renew the lease regularly. Return when it is lost."""

        async def renew() -> bool:
            sent_s = anyio.current_time()
            if is_renewed := await self._renew():
                self._sent_s = sent_s
            return is_renewed

        while not self.is_lost:
            await anyio.sleep_until(self._sent_s + self._length_s * RENEW_AFTER)
            is_renewed = False
            with anyio.CancelScope(deadline=self.deadline_s), suppress(ReplogError):
                is_renewed = await self._link.retry(renew)
            if not is_renewed:
                self._is_lost = True

    @asynccontextmanager
    async def cancelling(self) -> AsyncIterator[None]:
        """Renew during an async block, and cancel the block if the lease is lost."""

        async def keep() -> None:
            await self._keep()
            tasks.cancel_scope.cancel()

        failure: BaseException | None = None
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(keep)
            try:
                yield
            except anyio.get_cancelled_exc_class():
                raise
            except BaseException as error:
                failure = error  # raised below, so that it is not wrapped in a group
            finally:
                self._finish()
            tasks.cancel_scope.cancel()
        if failure is not None:
            raise failure

    @contextmanager
    def in_background(self) -> Iterator[None]:
        """Renew during a blocking block, which cannot be cancelled."""

        async def new_scope() -> anyio.CancelScope:
            return anyio.CancelScope()

        async def keep() -> None:
            with scope:
                await self._keep()

        async def stop() -> None:
            scope.cancel()
            self._finish()

        def run(step: Callable[[], Coroutine[Any, Any, None]]) -> None:
            try:
                self._link.block_on(step())
            except Exception:  # the client was closed
                self._is_lost = True

        scope = self._link.block_on(new_scope())
        thread = threading.Thread(target=run, args=(keep,), name="replog lease", daemon=True)
        thread.start()
        try:
            yield
        finally:
            run(stop)
            thread.join()
