"""The holder's side of ``Locks``: the block in which a lock is held, and the iterator over an election's terms."""

from __future__ import annotations

import math
import secrets
from collections.abc import AsyncIterator, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    asynccontextmanager,
    contextmanager,
    suppress,
)
from datetime import timedelta
from functools import partial
from types import TracebackType
from typing import Any, Self

import anyio

from replog.errors import ReplogError

from .leases import RENEW_AFTER, LeaseLost, Link, Renewal, RoundTrips, seconds_of


class Lease:
    """One attempt to hold a lock, used as a context manager. ``Locks.hold`` and ``Locks.campaign`` create it.

    Attributes:
        token: The fencing token, inside the block. Pass it to whatever the lock protects.
    """

    def __init__(
        self, locks: Any, link: Link, name: str, ttl: timedelta, timeout: float, label: str, *, is_quiet: bool
    ) -> None:
        if not timeout >= 0:
            raise ValueError(f"timeout must be at least 0 seconds, not {timeout}")
        self._locks, self._link, self._name, self._ttl, self._label = locks, link, name, ttl, label
        self._ttl_s, self._timeout_s, self._is_quiet = seconds_of("ttl", ttl), timeout, is_quiet
        self._owner = secrets.token_hex(8)
        self._renewal: Renewal | None = None
        self._is_used = False
        self._async_block: AbstractAsyncContextManager[None]
        self._block: AbstractContextManager[None]
        self.token = 0

    @property
    def is_lost(self) -> bool:
        """Whether the lease has ended, or could not be renewed in time."""
        return self._renewal is not None and self._renewal.is_lost

    async def __aenter__(self) -> Self:
        self._begin(is_blocking=False)
        self._async_block = self._held_async()
        await self._async_block.__aenter__()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> bool | None:
        return await self._async_block.__aexit__(kind, error, traceback)

    def __enter__(self) -> Self:
        self._begin(is_blocking=True)
        self._block = self._held()
        self._block.__enter__()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> bool | None:
        return self._block.__exit__(kind, error, traceback)

    def _begin(self, *, is_blocking: bool) -> None:
        self._link.expect(is_blocking=is_blocking)
        if self._is_used:
            raise RuntimeError("a lease can be entered only once; call hold() again")
        self._is_used = True

    @asynccontextmanager
    async def _held_async(self) -> AsyncIterator[None]:
        try:
            async with (await self._acquire()).cancelling():
                yield
        finally:
            await self._release()
        self._report_loss()

    @contextmanager
    def _held(self) -> Iterator[None]:
        try:
            with self._link.block_on(self._acquire()).in_background():
                yield
        finally:
            with suppress(ReplogError):
                self._link.block_on(self._release())
        self._report_loss()

    async def _acquire(self) -> Renewal:
        link, locks, name, wait = self._link, self._locks, self._name, self._timeout_s > 0
        round_trips = RoundTrips("ttl", self._ttl_s)

        async def claim() -> tuple[float, int | None]:
            sent_s = anyio.current_time()
            return sent_s, await link.client.call(locks.acquire, name, self._owner, self._ttl, wait, self._label)

        with anyio.move_on_after(self._timeout_s or math.inf):
            while True:
                sent_s, token = await (link.retry(claim) if wait else claim())
                is_in_time = round_trips.check(sent_s)
                if token is not None and is_in_time:
                    renew = partial(link.client.call, locks.renew, name, token, self._ttl)
                    self.token, self._renewal = token, Renewal(link, renew, self._ttl_s, sent_s)
                    return self._renewal
                if not wait:
                    if token is None:
                        break
                    raise TimeoutError(
                        f"the lock {name!r} was granted too late to use its ttl of {self._ttl_s:g} seconds; "
                        "try again, or choose a longer ttl"
                    )
                if token is None:
                    with anyio.CancelScope(deadline=sent_s + self._ttl_s * RENEW_AFTER):
                        await link.wait_for(
                            locks.holders.only(name), lambda one: one is None or one.owner == self._owner
                        )
        raise TimeoutError(f"the lock {name!r} was not acquired within {self._timeout_s:g} seconds")

    async def _release(self) -> None:
        await self._link.give_back(partial(self._link.client.call, self._locks.release, self._name, self._owner))

    def _report_loss(self) -> None:
        if self.is_lost and not self._is_quiet:
            raise LeaseLost(f"the lock {self._name!r} was lost while it was held under the token {self.token}")


class Campaign:
    """An endless iterator, async or blocking, that yields a lease for each attempt to win an application's election."""

    def __init__(self, new_term: partial[Lease]) -> None:
        self._new_term = new_term
        self._term: Lease | None = None

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Lease:
        if self._term is not None and not self._term._is_used:
            raise RuntimeError(
                "the previous term of campaign() was never entered; "
                "enter each term with `async with term:` or `with term:`, which waits for the election"
            )
        self._term = self._new_term()
        return self._term

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Lease:
        await anyio.lowlevel.checkpoint()
        return next(self)
