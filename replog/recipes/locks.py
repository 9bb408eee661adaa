"""``Locks``: leased locks with fencing tokens and a fair queue, and leader election on top of them.

Every client that holds or waits for a lock has a *claim* with a ticket and a lease. The claim with the lowest ticket
holds the lock, and its ticket is the fencing token. ZooKeeper's lock recipe works the same way. Waiters watch a second
table that changes only when a lock changes hands, so renewals wake no waiter.
"""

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
from datetime import datetime, timedelta
from functools import partial
from types import TracebackType
from typing import Final, Self

import anyio
import attrs

from replog import blocking
from replog.client import Client
from replog.errors import ReplogError
from replog.service.methods import command, query
from replog.service.service import Part
from replog.service.table import Table

from .leases import RENEW_AFTER, LeaseLost, Link, Renewal, RoundTrips, duration_checked, seconds_of

DEFAULT_TTL: Final = timedelta(seconds=10)


@attrs.frozen
class Holder:
    """The client that holds a lock.

    Attributes:
        owner: The holder's unique id.
        token: The fencing token, which is higher than that of every earlier holder.
        label: What the holder says about itself, such as its address.
    """

    owner: str
    token: int
    label: str = ""


@attrs.frozen
class _Claim:
    holder: Holder
    expires: datetime


class Locks(Part):
    """Named locks with leases. Programs use ``hold`` and ``campaign``, which are built on the commands.

    Attributes:
        holders: The holder of each lock by name. Watch it to follow an election; do not write to it.
    """

    holders = Table[str, Holder]()
    _claims = Table[tuple[str, str], _Claim](name="claims")
    _line = Table[tuple[str, int], Holder](name="line")
    _tickets = Table[None, int](name="tickets")

    def hold(
        self,
        client: Client | blocking.Client,
        name: str,
        *,
        ttl: timedelta = DEFAULT_TTL,
        timeout: float = math.inf,
        label: str = "",
    ) -> Lease:
        """Hold a lock for the duration of an ``async with`` block, or of a ``with`` block with a blocking client.

        Entering waits for the lock in order of arrival, also through failovers. The lease is renewed in the
        background. If it is lost, an async block is cancelled; a blocking block runs on and can test ``is_lost``.

        Args:
            client: A client or an embedded replica.
            name: The name of the lock.
            ttl: How long the lock stays held after its holder has crashed or lost its connection.
            timeout: Seconds to wait for the lock. With 0, ask once.
            label: Shown to other clients as ``Holder.label``.

        Raises:
            TimeoutError: On entry, if the lock was not acquired in time.
            ValueError: On entry, if ``ttl`` is too short for a round trip to the cluster.
            LeaseLost: On exit, if the lease was lost during the block.
        """
        return Lease(self, Link(client), name, ttl, timeout, label, is_quiet=False)

    def campaign(
        self, client: Client | blocking.Client, name: str, *, ttl: timedelta = DEFAULT_TTL, label: str = ""
    ) -> Campaign:
        """Take part in an election among application instances: ``async for term in ...: async with term: ...``.

        Each term is a ``Lease``. Entering it waits until this instance is elected. If leadership is lost, the block is
        cancelled without an exception, and the loop goes on to the next term.

        Args:
            client: A client or an embedded replica. With a blocking client, use ``for`` and ``with``.
            name: The name of the election, which is that of a lock.
            ttl: How long a crashed leader keeps others waiting.
            label: Shown to other clients as ``Holder.label``.
        """
        return Campaign(partial(Lease, self, Link(client), name, ttl, math.inf, label, is_quiet=True))

    @command
    def acquire(
        self, name: str, owner: str, ttl: timedelta = DEFAULT_TTL, wait: bool = False, label: str = ""
    ) -> int | None:
        """Take a lock, or extend this owner's lease. Return the fencing token, or None if another owner holds it.

        Args:
            name: The name of the lock.
            owner: An id that no other client uses.
            ttl: The length of the lease, from now.
            wait: Join the queue if the lock is held. A waiter must repeat the call within ``ttl`` to keep its place.
            label: Shown to other clients as ``Holder.label``.
        """
        ttl = duration_checked("ttl", ttl)
        claim, is_free = self._claims.get((name, owner)), name not in self.holders
        if claim is not None:
            claimant = claim.holder
        elif is_free or wait:
            ticket = self._tickets[None] = self._tickets.get(None, 0) + 1
            claimant = self._line[name, ticket] = Holder(owner, ticket, label)
        else:
            return None
        self._claims[name, owner] = _Claim(claimant, self.now + ttl)
        self.after(ttl, self._expire, name, owner)
        if is_free:
            self.holders[name] = claimant
        return claimant.token if self.holders[name] == claimant else None

    @command
    def renew(self, name: str, token: int, ttl: timedelta = DEFAULT_TTL) -> bool:
        """Extend the lease of a held lock. Return False if the lock is not held under this token."""
        holder = self.holders.get(name)
        return holder is not None and holder.token == token and self.acquire(name, holder.owner, ttl) is not None

    @command
    def release(self, name: str, owner: str) -> bool:
        """Release a lock to the next waiter, or leave its queue. Return False if the owner neither held nor waited."""
        claim = self._claims.pop((name, owner), None)
        if claim is None:
            return False
        del self._line[name, claim.holder.token]
        self.cancel(self._expire, name, owner)
        if self.holders[name] == claim.holder:
            del self.holders[name]
            for _, successor in self._line.scan(prefix=(name,)):
                self.holders[name] = successor
                break
        return True

    @command
    def _expire(self, name: str, owner: str) -> None:
        claim = self._claims.get((name, owner))
        if claim is not None and claim.expires <= self.now:
            self.release(name, owner)

    @query
    def holder(self, name: str) -> Holder | None:
        """Return the holder of a lock, or None if it is free."""
        return self.holders.get(name)

    @query
    def waiters(self, name: str) -> list[Holder]:
        """Return the clients that wait for a lock, the next holder first."""
        return [waiter for _, waiter in self._line.scan(prefix=(name,))][1:]

    @query
    def check(self, name: str, token: int) -> None:
        """Raise ``LeaseLost`` unless the lock is held under this token. Call it in a command to fence its writes."""
        holder = self.holders.get(name)
        if holder is None or holder.token != token:
            raise LeaseLost(f"the lock {name!r} is not held under the token {token}")


class Lease:
    """One attempt to hold a lock, used as a context manager. ``Locks.hold`` and ``Locks.campaign`` create it.

    Attributes:
        token: The fencing token, inside the block. Pass it to whatever the lock protects.
    """

    def __init__(
        self, locks: Locks, link: Link, name: str, ttl: timedelta, timeout: float, label: str, *, is_quiet: bool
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
