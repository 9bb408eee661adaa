"""The known node addresses, the choice of which one to try next, and the last failure of each (sans-IO)."""

import math
import random as random_module
from collections.abc import Iterable, Sequence

from replog.client.arguments import address_checked
from replog.client.options import ClientOptions
from replog.wire.addresses import check_address


class Endpoints:
    """The node addresses that a client knows: the configured endpoints and those learned from the cluster.

    Raises:
        TypeError: ``addresses`` is not a list of strings.
        ValueError: ``addresses`` is empty, or an address is not ``host:port``.
    """

    def __init__(self, addresses: Sequence[str], options: ClientOptions, random: random_module.Random) -> None:
        if isinstance(addresses, str | bytes) or not isinstance(addresses, Iterable):
            raise TypeError(f"endpoints must be a list of host:port, not {type(addresses).__name__}")
        self.addresses = list(dict.fromkeys(address_checked(address, "endpoints") for address in addresses))
        if not self.addresses:
            raise ValueError("endpoints is empty: specify at least one host:port")
        self.given = tuple(self.addresses)
        """The configured endpoints."""
        self._membership_version = 0
        """The newest membership version whose addresses were learned. It only rises."""
        self._options = options
        self._next = random.randrange(len(self.addresses))
        self._preferred = ""
        """The address that ``choose`` returns next, once; empty if there is none."""
        self._problems: dict[str, str] = {}
        """The last problem of each address, until that address answers."""
        self._answered: set[str] = set()
        """The addresses that have answered and have not failed since."""
        self._failed_at_s: dict[str, float] = {}
        """When each address last failed."""
        self._failed_in_a_row: set[str] = set()
        """The addresses that have failed since any address last answered."""
        self._follower = self._leader = ""
        """The last node to name a leader, and that leader until the client reaches it or the node takes it back."""

    @property
    def has_preferred(self) -> bool:
        """Whether a redirect to the leader has been received and not yet followed."""
        return bool(self._preferred)

    def prefer(self, address: str) -> None:
        """Make ``address`` the next one that ``choose`` returns."""
        self._preferred = address

    def choose(self, now_s: float) -> str:
        """Return the leader's address after a redirect, else the next one (round robin) without a recent failure."""
        preferred, self._preferred = self._preferred, ""
        if preferred:
            return preferred
        for _ in self.addresses:
            self._next = (self._next + 1) % len(self.addresses)
            if not self.failed_lately(self.addresses[self._next], now_s):
                break
        return self.addresses[self._next]

    def learn(self, addresses: Iterable[str], version: int = 0) -> None:
        """Add the member addresses that a node reported for membership ``version``.

        A newer version replaces all previously learned addresses, and an older one is ignored. Configured endpoints are
        always kept.
        """
        if version < self._membership_version:
            return
        known = self.addresses if version == self._membership_version else self.given
        self._membership_version = version
        new = [address for address in addresses if _is_address(address)]
        self.addresses = list(dict.fromkeys([*known, *new]))
        self._problems = {address: problem for address, problem in self._problems.items() if address in self.addresses}

    def learn_members(self, members: Iterable[tuple[int, str]], version: int) -> None:
        """Pass the addresses of members, given as node ids with addresses, to ``learn``."""
        self.learn((address for _, address in members), version)

    def note_answer(self, address: str) -> None:
        """Record a successful connection to ``address``.

        If every address had failed before, the client's own network was probably down, so all failures are forgotten.
        """
        self._problems.pop(address, None)
        self._answered.add(address)
        if address == self._leader:
            self._leader = ""
        if self._failed_in_a_row.issuperset(self.addresses):
            self._failed_at_s.clear()
        self._failed_in_a_row.clear()

    def note_problem(self, address: str, problem: str) -> None:
        """Record why a reachable node cannot serve requests, for use in error messages."""
        self._problems[address] = problem

    def note_failure(self, address: str, problem: str, now_s: float) -> None:
        """Record that a connection to ``address`` failed or was lost. ``problem`` is shown in error messages."""
        self._problems[address] = problem
        self._answered.discard(address)
        self._failed_at_s[address] = now_s
        self._failed_in_a_row.add(address)
        self.note_leader(address, "")

    def note_leader(self, address: str, leader: str) -> None:
        """Record which address leads according to the node at ``address``; "" if it knows no leader."""
        if leader or address == self._follower:
            self._follower = address
            self._leader = leader

    def is_named_leader(self, address: str) -> bool:
        """Return whether a node has said that ``address`` leads, and the client has not reached it since."""
        return address == self._leader

    def cut_link(self) -> str:
        """Describe a leader that another node follows and that this client cannot reach, or return ""."""
        if self._leader == self._follower or self._leader not in self._problems:
            return ""
        return (
            f"{self._follower} follows the leader at {self._leader}, which cannot be reached from here "
            f"({self._problems[self._leader]}): check whether the leader is up or runs a slow command, "
            "and check the network link between this host and it."
        )

    def failed_lately(self, address: str, now_s: float) -> bool:
        """Return whether a connection to ``address`` has failed within the last ``avoid_failed_s`` seconds."""
        return now_s < self._failed_at_s.get(address, -math.inf) + self._options.avoid_failed_s

    def failed_since(self, address: str, time_s: float) -> bool:
        """Return whether a connection to ``address`` has failed at or after ``time_s``.

        Use this to tell whether every node has been tried. ``failed_lately`` is unsuitable for that: it can forget one
        node's failure while the attempt on another is still timing out.
        """
        return self._failed_at_s.get(address, -math.inf) >= time_s

    def situation(self) -> str:
        """Describe which nodes are reachable, for an error message."""
        total = len(self.addresses)
        noted = sorted(self._problems.items())
        problems = ", ".join(f"{address} ({problem})" for address, problem in noted if address not in self._answered)
        silent = [address for address in self.addresses if address not in self._problems.keys() | self._answered]
        reachable = len(self._answered.intersection(self.addresses))
        situation = (
            f"{reachable} of {total} replicas reachable when last tried. Not reachable: {problems or 'none known'}."
        )
        situation += "".join(f" {address} {problem}." for address, problem in noted if address in self._answered)
        return f"{situation} No response yet from {', '.join(silent)}." if silent else situation


def _is_address(text: str) -> bool:
    try:
        check_address(text)
    except ValueError:
        return False
    return True
