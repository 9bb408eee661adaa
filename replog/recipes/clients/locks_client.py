"""The holder's side of ``Locks``: the block in which a lock is held, and the iterator over an election's terms."""

import secrets
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from datetime import timedelta
from functools import partial
from types import TracebackType
from typing import Any, Self, SupportsFloat

import anyio

from replog.process.logger import Logger
from replog.recipes.leases import LeaseLost, seconds_of

from .lease_link import Link
from .lease_machine import LeaseMachine, Outcome
from .lease_requests import LockRequests

log = Logger(__name__)


class Lease:
    """One attempt to hold a lock, used as a context manager. ``Locks.hold`` and ``Locks.campaign`` create it.

    Attributes:
        token: The fencing token, inside the block. Pass it to whatever the lock protects.
    """

    def __init__(
        self, locks: Any, link: Link, name: str, ttl: timedelta, timeout: float, label: str, *, is_quiet: bool
    ) -> None:
        if not isinstance(timeout, SupportsFloat):
            raise TypeError(f"timeout must be a number of seconds, not {timeout!r:.100}; omit it for no limit")
        if not timeout >= 0:
            raise ValueError(f"timeout must be at least 0 seconds, not {timeout}")
        seconds_of("ttl", ttl)
        self._link = link
        self._name = name
        self._timeout_s = timeout
        self._is_quiet = is_quiet
        self._owner = secrets.token_hex(8)
        self._requests = LockRequests(locks, name, self._owner, ttl, label, may_wait=timeout > 0)
        self._machine = LeaseMachine(self._requests, link.now_s, log, has_result=False)
        self._is_used = False
        self._block: AbstractContextManager[None]
        self.token = 0

    @property
    def is_lost(self) -> bool:
        """Whether the lease has ended, or could not be renewed in time."""
        return self._machine.is_lost

    async def __aenter__(self) -> Self:
        driver = self._link.tasks()
        self._begin()
        return self._enter(await driver.acquire(self._machine, self._timeout_s), driver.renewing(self._machine))

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> bool | None:
        try:
            is_absorbed = self._block.__exit__(kind, error, traceback)
        finally:
            await self._link.tasks().give_back(self._machine)
        if error is None or is_absorbed:
            self._report_loss()
        return is_absorbed

    def __enter__(self) -> Self:
        driver = self._link.threads()
        self._begin()
        return self._enter(driver.acquire(self._machine, self._timeout_s), driver.renewing(self._machine))

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        try:
            self._block.__exit__(kind, error, traceback)
        finally:
            self._link.threads().give_back(self._machine)
        if error is None:
            self._report_loss()

    def _begin(self) -> None:
        if self._is_used:
            raise RuntimeError("a lease can be entered only once; call hold() again")
        self._is_used = True

    def _enter(self, is_granted: bool, renewing: AbstractContextManager[None]) -> Self:
        if not is_granted:
            message = f"the lock {self._name!r} was not acquired within {self._timeout_s:g} seconds"
            cause = self._machine.last_error
            raise TimeoutError(f"{message}; the last request failed: {cause}" if cause else message) from cause
        self.token = self._requests.token
        self._block = self._held(renewing)
        self._block.__enter__()
        return self

    @contextmanager
    def _held(self, renewing: AbstractContextManager[None]) -> Iterator[None]:
        try:
            with renewing:
                yield
        finally:
            self._machine.end(Outcome.FINISHED)

    def _report_loss(self) -> None:
        if self.is_lost and not self._is_quiet:
            raise LeaseLost(
                f"the lock {self._name!r} was lost while it was held under the token {self.token}"
            ) from None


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
