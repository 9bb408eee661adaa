"""Which cluster a node is of, beside the id: two that were given one name have the same.

One is begun anew under its old name, and a directory of the life before comes back; or a cluster is founded twice. Who
is of another one has another log, and must not be taken for a member that is ahead: what it knows chosen would take the
place of what was acknowledged here (P6, P8).

Never: take what is not known for a difference.
"""

from __future__ import annotations

from typing import Final

import msgspec

from .ballot import NodeId, node_name
from .membership import Membership
from .messages import Name


class Lineage(msgspec.Struct, array_like=True, frozen=True):
    """As far as a node knows.

    Parameters
    ----------
    genesis: with which batch its cluster began (``values.genesis_of``); empty: none was applied there, or a release
        before did not remember it.
    founders: the first voters, as long as there has been no change of members that the node knows of; then empty.
    """

    genesis: Name = b""
    founders: tuple[NodeId, ...] = ()

    @classmethod
    def of(cls, genesis: bytes, membership: Membership) -> Lineage:
        """That of a node which follows these members."""
        return cls(genesis, tuple(sorted(membership.voters)) if membership.version == 1 else ())

    def refusal_of(self, node: NodeId, peer: NodeId, theirs: Lineage) -> str:
        """Empty, or why ``node``, which has this, must not hear ``peer``."""
        if self.founders and theirs.founders and self.founders != theirs.founders:
            return (
                f"{node_name(peer)} was founded {_with(peer, theirs.founders)}, and {node_name(node)} "
                f"{_with(node, self.founders)}: a cluster is founded once, and grows by `replog join`. {_LOOK_FIRST}"
            )
        if self.genesis and theirs.genesis and self.genesis != theirs.genesis:
            return (
                f"{node_name(peer)} and {node_name(node)} have logs that did not begin with the same command: they are "
                f"of two clusters with the same name, one begun anew. {_LOOK_FIRST}"
            )
        return ""


_LOOK_FIRST: Final = (
    "Wipe nothing before you know which of them has your data: `replog inspect DIR` says on each machine what its log "
    "and its state hold. Keep the other directory, and let its machine join with a new one (`replog join`)"
)


def _with(node: NodeId, founders: tuple[NodeId, ...]) -> str:
    return "alone" if founders == (node,) else f"with {', '.join(map(node_name, founders))}"


UNKNOWN = Lineage()
"""Of whom nothing was said."""
