"""The basic identifiers: node ids, slots and ballots.

A ballot is a pair (round, node). The round orders ballots, and the node keeps two proposers' ballots distinct (Lamport,
"Paxos Made Simple", section 2.2: "different proposers choose their numbers from disjoint sets"). The upper bits of the
round are the *era*, or configuration epoch: the membership that the ballot belongs to (M3). The first era is zero.

Each type declares the range that a log record can store, and decoders reject values outside that range.
"""

from collections.abc import Iterable
from typing import TYPE_CHECKING, Annotated, NamedTuple, NewType

from msgspec import Meta

Count = Annotated[int, Meta(ge=0, le=2**63 - 1)]
"""A counter. It fits in a record's 8 bytes even after it is incremented."""

NODE_MAX = 2**32 - 1

if TYPE_CHECKING:  # some type checkers cannot see the int inside ``Annotated``
    NodeId = NewType("NodeId", int)
    """A node's id, starting at 1. Node 1 is written ``n1``."""
    Slot = NewType("Slot", int)
    """A position in the log, starting at 1. ``chosen_through == 0`` means that nothing is chosen yet."""
else:
    NodeId = NewType("NodeId", Annotated[int, Meta(ge=0, le=NODE_MAX)])
    Slot = NewType("Slot", Count)

BEFORE_LOG = Slot(0)


ERA_ROUNDS = 2**40
"""The number of ballot rounds that are reserved for each era (membership version)."""


class Ballot(NamedTuple):
    """A Paxos proposal number, like a Raft term. Ballots compare by round, then by node."""

    round: Count
    node: NodeId

    def __str__(self) -> str:
        return f"v{self.era + 1}/{self.round % ERA_ROUNDS}.n{self.node}" if self.era else f"{self.round}.n{self.node}"

    @property
    def era(self) -> int:
        """The configuration epoch of this ballot: its membership's version minus one (M3)."""
        return self.round // ERA_ROUNDS

    def next_for(self, node: NodeId) -> Ballot:
        """Return ``node``'s ballot in the next round, under the same membership version."""
        following = Ballot(self.round + 1, node)
        assert following.era == self.era, following  # M3: no cluster starts 2**40 ballots under one membership
        return following


BALLOT_ZERO = Ballot(0, NodeId(0))
"""A ballot below all real ones. It means that there is no promise or no leader."""


def floor_of_era(era: int) -> Ballot:
    """Return a ballot below all ballots of ``era`` (a membership version minus one) and above all earlier ones.

    A node implicitly promises this ballot when it adopts that membership, and so rejects leaders of older ones (M3).
    """
    return Ballot(era * ERA_ROUNDS, NodeId(0))


def parse_ballot(text: str) -> Ballot:
    """Parse the output of ``str(ballot)``. Raise ``ValueError`` for any other text."""
    version, slash, number = text.rpartition("/")
    round_, _, node = number.partition(".n")
    version_digits = version.removeprefix("v") if slash else "1"
    is_whole = all(_is_number(one, digits_max=19) for one in (version_digits, round_, node))
    if not is_whole or version.startswith("v") != bool(slash):
        raise ValueError(f"{text!r} is not a ballot; write it like 17.n1 or v3/17.n1")
    era_start = (int(version_digits) - 1) * ERA_ROUNDS
    return Ballot(era_start + int(round_), NodeId(int(node)))


def _is_number(text: str, *, digits_max: int) -> bool:
    return text.isascii() and text.isdigit() and len(text) <= digits_max


def node_name(node: NodeId) -> str:
    """Format a node id for display, such as ``n3``."""
    return f"n{node}"


def node_list(nodes: Iterable[NodeId]) -> str:
    """Format node ids for a message, in ascending order, such as ``n1, n3``."""
    return ", ".join(map(node_name, sorted(nodes)))


def parse_node(text: str) -> NodeId:
    """Parse a node name such as ``n3`` or ``3``. Raise ``ValueError`` for any other text."""
    digits = text.strip().removeprefix("n")
    is_number = _is_number(digits, digits_max=len(str(NODE_MAX)))
    if not is_number or not 0 < int(digits) < NODE_MAX:  # leave room for the next unused id
        raise ValueError(f"{text!r:.100} is not a node id; write n1, n2, ...")
    return NodeId(int(digits))
