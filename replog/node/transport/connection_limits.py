"""Places for links: so many that the process never runs out of descriptors, and some that clients can't take.

A link is first a guest: nobody knows yet whether a client, a peer or a stranger is behind it. There are places for some
guests. Where all are taken, one goes of the address that has the most, the one that has said nothing for longest: so
whoever greets at once is always heard.

Then it is a peer, which needs nobody's leave (there is one link a member), a client, for which there are as many places
as are left, shared by names and addresses, or a visitor, who asks one question and goes: where clients have all places,
visitors have a few of their own, and the oldest goes for the newest.

Never: look at what is said.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import attrs

from replog.net.link import Link
from replog.process.resources import (
    FILES_RESERVE,
    descriptors_open,
    descriptors_to_come,
    small_limits,
    take_descriptors,
)

VISITORS_MAX: Final = 16
_GUESTS_MAX: Final = 256
_LINKS_A_MEMBER: Final = 3
"""One that is used, one that replaces it, and one that is dialled."""


@attrs.frozen(kw_only=True)
class PlaceCount:
    """How many links of each kind fit beside the files that are open.

    Parameters
    ----------
    clients_wanted: as it is set.
    descriptors: the limit of open files they were counted for.
    """

    clients_wanted: int
    clients: int
    guests: int
    visitors: int
    descriptors: int

    def lacks(self) -> Iterator[str]:
        """What is too small, in words."""
        if self.clients < self.clients_wanted:
            needed = self.descriptors + self.clients_wanted - self.clients
            yield (
                f"its limit of open files ({self.descriptors:,}) leaves places for {self.clients:,} clients, not for "
                f"connections_max ({self.clients_wanted:,}); raise it to {needed:,} (LimitNOFILE, ulimit -n)"
            )


def _reserve(member_count: int) -> int:
    """Descriptors that are no client's and no guest's."""
    return descriptors_open() + FILES_RESERVE + _LINKS_A_MEMBER * member_count + VISITORS_MAX


def count_places(clients_wanted: int, member_count: int, descriptors: int) -> PlaceCount:
    """How the links of a node would share this many descriptors."""
    left = max(2, descriptors - _reserve(member_count))
    guests = max(1, min(_GUESTS_MAX, left // 8))
    return PlaceCount(
        clients_wanted=clients_wanted,
        clients=max(1, min(clients_wanted, left - guests)),
        guests=guests,
        visitors=VISITORS_MAX,
        descriptors=descriptors,
    )


def take_places(clients_wanted: int, member_count: int) -> PlaceCount:
    """Count the places for this process. Only a dedicated process raises its limit of open files for them."""
    wanted = clients_wanted + _GUESTS_MAX + _reserve(member_count)
    return count_places(clients_wanted, member_count, take_descriptors(wanted))


def lacks_here(clients_wanted: int, member_count: int, stored_bytes: int) -> list[str]:
    """What would be too small for a node that is started here, whose stores have this size."""
    return [*count_places(clients_wanted, member_count, descriptors_to_come()).lacks(), *small_limits(stored_bytes)]


class _Shared:
    """Links of one kind, by whose they are. Where there are too many, the one who has the most has one too many."""

    def __init__(self) -> None:
        self._of: dict[str, dict[Link, None]] = {}
        self._whose: dict[Link, str] = {}

    def __len__(self) -> int:
        return len(self._whose)

    def __iter__(self) -> Iterator[Link]:
        return iter(self._whose)

    def count(self, whose: str) -> int:
        return len(self._of.get(whose, ()))

    def add(self, link: Link, whose: str) -> None:
        self._of.setdefault(whose, {})[link] = None
        self._whose[link] = whose

    def discard(self, link: Link) -> None:
        whose = self._whose.pop(link, None)
        if whose is not None:
            del self._of[whose][link]
            if not self._of[whose]:
                del self._of[whose]

    def close_one(self, *, is_newest: bool = False, above: int = 0) -> bool:
        """One link of who has the most, if that is more than ``above``; whether there was one."""
        most = max(self._of.values(), key=len, default={})
        if len(most) <= above:
            return False
        link = next(reversed(most) if is_newest else iter(most))
        self.discard(link)
        link.close()
        return True


class ConnectionLimiter:
    """Who holds which place.

    Parameters
    ----------
    a_name_max, an_address_max: clients of one proved name, and of one address; 0: as many as there are places.
    """

    def __init__(self, count: PlaceCount, *, a_name_max: int = 0, an_address_max: int = 0) -> None:
        self.count = count
        self._a_name_max = a_name_max
        self._an_address_max = an_address_max
        self._guests = _Shared()
        self._visitors: dict[Link, None] = {}
        self._clients = _Shared()
        self._clients_by_host = _Shared()

    def __len__(self) -> int:
        return len(self._guests) + len(self._visitors) + len(self._clients)

    def receive(self, link: Link) -> None:
        """Somebody has connected. Where all wait who can, the oldest of the address from which most do goes."""
        if len(self._guests) >= self.count.guests:
            self._guests.close_one()
        self._guests.add(link, _host_of(link))

    def seat(self, link: Link, *, is_visitor: bool) -> str:
        """A guest has greeted as no member: empty, or why there is no place for it.

        Where all places are taken, who has two more than the newcomer gives one up.
        """
        self._guests.discard(link)
        host, name = _host_of(link), str(link.principal) if link.principal.kind else ""
        if name and 0 < self._a_name_max <= self._clients.count(name):
            return f"{name} has all of the {self._a_name_max:,} connections here that a name may have"
        if 0 < self._an_address_max <= self._clients_by_host.count(host):
            return f"{host} has all of the {self._an_address_max:,} connections here that an address may have"
        whose = name or host
        if len(self._clients) >= self.count.clients:
            if is_visitor:
                _take(self._visitors, link, self.count.visitors)
                return ""
            if not self._clients.close_one(is_newest=True, above=self._clients.count(whose) + 1):
                return f"all {self.count.clients:,} places for clients are taken; try another node, or later"
        self._clients.add(link, whose)
        self._clients_by_host.add(link, host)
        return ""

    @property
    def clients(self) -> tuple[Link, ...]:
        """Those that stay."""
        return tuple(self._clients)

    def is_visiting(self, link: Link) -> bool:
        """Whether its place is one of those for visitors."""
        return link in self._visitors

    def leave(self, link: Link) -> None:
        """It is gone, or it is a peer, who needs no place."""
        self._guests.discard(link)
        self._visitors.pop(link, None)
        self._clients.discard(link)
        self._clients_by_host.discard(link)

    def spare_one(self) -> bool:
        """The system has no descriptor for one more link: the oldest guest goes, or one of the visitors."""
        if self._guests.close_one():
            return True
        for link in self._visitors:
            del self._visitors[link]
            link.close()
            return True
        return False


def _host_of(link: Link) -> str:
    return link.peer_address.rpartition(":")[0]


def _take(links: dict[Link, None], link: Link, count_max: int) -> None:
    """A place for the newest; if there is none, the oldest one's."""
    if len(links) >= count_max:
        oldest = next(iter(links))
        del links[oldest]
        oldest.close()
    links[link] = None
