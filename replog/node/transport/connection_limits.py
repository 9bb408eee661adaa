"""Limit connections so that the process never runs out of file descriptors and clients cannot lock out peers.

A new connection is *pending* (a "guest") until its handshake ends. When the pending limit is reached, the oldest
pending connection of the host that has the most is closed, so a caller that completes its handshake promptly always
gets in.

After the handshake, a peer needs no slot, because each member has one connection. Clients share the remaining slots by
identity and address. One-shot connections ("visitors"), which send a single request, have a few extra slots for when
the client slots are full; the newest evicts the oldest.
"""

from collections.abc import Iterator
from typing import Final

import attrs

from replog.net.link import Link
from replog.process.resource_limits import (
    FILES_RESERVE,
    descriptors_hard_limit,
    descriptors_open,
    small_limits,
    take_descriptors,
)

VISITORS_MAX: Final = 16
_PENDING_MAX: Final = 256
_LINKS_A_MEMBER: Final = 3
"""Descriptors reserved per member: the active connection, its replacement and one being dialed."""


@attrs.frozen(kw_only=True)
class ConnectionLimits:
    """The connection limits that fit within the process's file descriptor limit.

    Attributes:
        clients_wanted: The configured ``connections_max``.
        descriptors: The file descriptor limit that the other values were computed for.
    """

    clients_wanted: int
    clients: int
    guests: int
    visitors: int
    descriptors: int

    def lacks(self) -> Iterator[str]:
        """Yield a warning if the descriptor limit allows fewer clients than configured."""
        if self.clients < self.clients_wanted:
            needed = self.descriptors + self.clients_wanted - self.clients
            yield (
                f"its limit of open files ({self.descriptors:,}) allows {self.clients:,} clients, fewer than "
                f"connections_max ({self.clients_wanted:,}); raise it to {needed:,} (LimitNOFILE, ulimit -n)"
            )


def _reserve(member_count: int) -> int:
    """Return the number of descriptors reserved for files, peers and one-shot connections."""
    return descriptors_open() + FILES_RESERVE + _LINKS_A_MEMBER * member_count + VISITORS_MAX


def compute_connection_limits(clients_wanted: int, member_count: int, descriptors: int) -> ConnectionLimits:
    """Divide a file descriptor limit between the kinds of connection."""
    left = max(2, descriptors - _reserve(member_count))
    guests = max(1, min(_PENDING_MAX, left // 8))
    return ConnectionLimits(
        clients_wanted=clients_wanted,
        clients=max(1, min(clients_wanted, left - guests)),
        guests=guests,
        visitors=VISITORS_MAX,
        descriptors=descriptors,
    )


def reserve_connection_limits(clients_wanted: int, member_count: int) -> ConnectionLimits:
    """Compute this process's connection limits from its file descriptor limit.

    The descriptor limit is raised first, but only in a process that is dedicated to the node.
    """
    wanted = clients_wanted + _PENDING_MAX + _reserve(member_count)
    return compute_connection_limits(clients_wanted, member_count, take_descriptors(wanted))


def insufficient_limits(clients_wanted: int, member_count: int, stored_bytes: int) -> list[str]:
    """Return the resource limits that would be too low for a node started here with stores of this size."""
    return [
        *compute_connection_limits(clients_wanted, member_count, descriptors_hard_limit()).lacks(),
        *small_limits(stored_bytes),
    ]


class _ConnectionsByOwner:
    """A set of connections grouped by owner. Eviction takes from the owner that has the most."""

    def __init__(self) -> None:
        self._links_by_owner: dict[str, dict[Link, None]] = {}
        """The connections of each owner that has any, oldest first."""
        self._owners: dict[Link, str] = {}
        """The owner of each connection in ``_links_by_owner``."""

    def __len__(self) -> int:
        return len(self._owners)

    def __iter__(self) -> Iterator[Link]:
        return iter(self._owners)

    def count(self, owner: str) -> int:
        return len(self._links_by_owner.get(owner, ()))

    def add(self, link: Link, owner: str) -> None:
        self._links_by_owner.setdefault(owner, {})[link] = None
        self._owners[link] = owner

    def discard(self, link: Link) -> None:
        owner = self._owners.pop(link, None)
        if owner is not None:
            del self._links_by_owner[owner][link]
            if not self._links_by_owner[owner]:
                del self._links_by_owner[owner]

    def close_one(self, *, is_newest: bool = False, above: int = 0) -> bool:
        """Close one connection of the host or client identity with the most connections, if it has more than ``above``.

        Returns whether a connection was closed.
        """
        most = max(self._links_by_owner.values(), key=len, default={})
        if len(most) <= above:
            return False
        link = next(reversed(most) if is_newest else iter(most))
        self.discard(link)
        link.close()
        return True


class ConnectionLimiter:
    """Admits and evicts connections according to the limits.

    Args:
        a_name_max, an_address_max: The limits on clients per authenticated identity and per address; 0 means none.
    """

    def __init__(self, count: ConnectionLimits, *, a_name_max: int = 0, an_address_max: int = 0) -> None:
        self.count = count
        self._a_name_max = a_name_max
        self._an_address_max = an_address_max
        self._pending = _ConnectionsByOwner()
        self._visitors = _ConnectionsByOwner()
        """The one-shot connections. They share one owner, so the oldest is evicted first."""
        self._clients = _ConnectionsByOwner()
        self._clients_by_host = _ConnectionsByOwner()

    def __len__(self) -> int:
        return len(self._pending) + len(self._visitors) + len(self._clients)

    def receive(self, link: Link) -> None:
        """Register a new connection whose handshake is still pending.

        At the limit on pending connections, the host with the most of them loses its oldest one.
        """
        if len(self._pending) >= self.count.guests:
            self._pending.close_one()
        self._pending.add(link, _host_of(link))

    def seat(self, link: Link, *, is_visitor: bool) -> str:
        """Give a client a connection slot after its handshake. Return the reason for a refusal, or an empty string.

        If all slots are taken, the client identity or address with the most connections loses its newest one, provided
        that it has at least two more than the new client's identity or address.
        """
        self._pending.discard(link)
        host = _host_of(link)
        name = str(link.principal) if link.principal.kind else ""
        if name and 0 < self._a_name_max <= self._clients.count(name):
            return f"{name} has reached its limit of {self._a_name_max:,} connections (name_connections_max)"
        if 0 < self._an_address_max <= self._clients_by_host.count(host):
            return f"{host} has reached its limit of {self._an_address_max:,} connections (address_connections_max)"
        owner = name or host
        if len(self._clients) >= self.count.clients:
            if is_visitor:
                if len(self._visitors) >= self.count.visitors:
                    self._visitors.close_one()
                self._visitors.add(link, "")
                return ""
            if not self._clients.close_one(is_newest=True, above=self._clients.count(owner) + 1):
                return f"all {self.count.clients:,} client connections are in use; try another node, or later"
        self._clients.add(link, owner)
        self._clients_by_host.add(link, host)
        return ""

    @property
    def clients(self) -> tuple[Link, ...]:
        """The accepted client connections, excluding the single-request connections in the reserved extra slots."""
        return tuple(self._clients)

    def is_visiting(self, link: Link) -> bool:
        """Return whether the connection occupies one of the extra slots reserved for single-request connections."""
        return link in self._visitors

    def leave(self, link: Link) -> None:
        """Release the slot of a connection that has closed or has turned out to be a peer."""
        self._pending.discard(link)
        self._visitors.discard(link)
        self._clients.discard(link)
        self._clients_by_host.discard(link)

    def spare_one(self) -> bool:
        """Free a descriptor by closing a pending or one-shot connection. Return whether one was closed."""
        return self._pending.close_one() or self._visitors.close_one()


def _host_of(link: Link) -> str:
    return link.peer_address.rpartition(":")[0]
