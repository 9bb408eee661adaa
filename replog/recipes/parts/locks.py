"""``Locks``: leased locks with fencing tokens and a fair queue, and leader election on top of them.

Every client that holds or waits for a lock has a *claim* with a ticket and a lease. The claim with the lowest ticket
holds the lock, and its ticket is the fencing token. ZooKeeper's lock recipe works the same way.

A waiter watches its own claim, so a handover wakes one client, which needs no further command.
"""

import math
from datetime import datetime, timedelta
from functools import partial
from typing import ClassVar, Final, Literal

import attrs

from replog import blocking
from replog.apply.deploys.versions import ISOLATED_RECIPE_TIMERS, LOCK_TURNS
from replog.client import Client
from replog.recipes.clients.lease_link import Link
from replog.recipes.clients.locks_client import Campaign, Lease
from replog.recipes.leases import LeaseLost, duration_checked
from replog.service.calls.methods import command, query
from replog.service.context import allow_on_full_disk, has_cluster_version, next_id
from replog.service.service import Part
from replog.service.tables.table import Table

from .isolation import run_isolated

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
class Claim:
    """A client's lease on a lock, or on its place in the lock's queue.

    Attributes:
        turn: Whether the client holds the lock. It is empty in a claim that was written below cluster version 11, and a
            handover does not change such a claim.
    """

    _replog_added_fields: ClassVar = ("turn",)

    holder: Holder
    expires: datetime
    turn: Literal["", "waiting", "granted"] = ""


class Locks(Part):
    """Named locks with leases. Programs use ``hold`` and ``campaign``, which are built on the commands.

    Attributes:
        holders: The holder of each lock by name. Watch it to follow an election; do not write to it.
    """

    _replog_repair_with = ("release",)
    holders = Table[str, Holder]()
    _claims = Table[tuple[str, str], Claim](name="claims")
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
        allow_on_full_disk()
        ttl = duration_checked("ttl", ttl)
        holder = self.holders.get(name)
        if holder is not None and holder.owner != owner and has_cluster_version(ISOLATED_RECIPE_TIMERS):
            self._expire(name, holder.owner)  # below version 12, a failure may have ended the holder's timer
            holder = self.holders.get(name)
        claim = self._claims.get((name, owner))
        if claim is not None:
            claimant = claim.holder
        elif holder is None or wait:
            ticket = self._tickets[None] = next_id(self._tickets.get(None, 0))
            claimant = self._line[name, ticket] = Holder(owner, ticket, label)
        else:
            return None
        is_granted = holder is None or holder == claimant
        turn: Literal["waiting", "granted"] = "granted" if is_granted else "waiting"
        self._claims[name, owner] = Claim(claimant, self.now + ttl, turn if has_cluster_version(LOCK_TURNS) else "")
        self.after(ttl, self._expire, name, owner)
        if holder is None:
            self.holders[name] = claimant
        return claimant.token if is_granted else None

    @command
    def renew(self, name: str, token: int, ttl: timedelta = DEFAULT_TTL) -> bool:
        """Extend the lease of a held lock. Return False if the lock is not held under this token."""
        allow_on_full_disk()
        holder = self.holders.get(name)
        return holder is not None and holder.token == token and self.acquire(name, holder.owner, ttl) is not None

    @command
    def release(self, name: str, owner: str) -> bool:
        """Release a lock to the next waiter, or leave its queue. Return False if the owner neither held nor waited."""
        allow_on_full_disk()
        claim = self._claims.pop((name, owner), None)
        if claim is None:
            return False
        del self._line[name, claim.holder.token]
        self.cancel(self._expire, name, owner)
        if self.holders[name] == claim.holder:
            del self.holders[name]
            for _, successor in self._line.scan(prefix=(name,)):
                self.holders[name] = successor
                if (waiting := self._claims[name, successor.owner]).turn:
                    self._claims[name, successor.owner] = Claim(successor, waiting.expires, "granted")
                break
        return True

    @command
    def _expire(self, name: str, owner: str) -> None:
        claim = self._claims.get((name, owner))
        if claim is None or claim.expires > self.now:
            return
        if type(self).release is Locks.release or not has_cluster_version(ISOLATED_RECIPE_TIMERS):
            self.release(name, owner)
        elif run_isolated(partial(self.release, name, owner), f"{self._replog_path}release", name=name, owner=owner):
            Locks.release(self, name, owner)  # a subclass cannot make a lease outlast its time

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
