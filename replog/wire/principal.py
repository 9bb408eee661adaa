"""Who is at the other end of a link, as far as that is proved.

Never: hold what the other end only claims.
"""

from __future__ import annotations

from typing import Literal

import attrs

from replog.paxos.ballot import NodeId, node_name


@attrs.frozen
class Principal:
    """Whose certificate the other end holds.

    Parameters
    ----------
    kind: what it may be taken for; empty if nothing is proved.
    name: ``n3`` for a node, what its certificate calls it for a client; empty if nothing is proved.
    """

    kind: Literal["", "node", "client"] = ""
    name: str = ""

    def __str__(self) -> str:
        """As settings and the log write it: ``client/shop-1``."""
        return f"{self.kind}/{self.name}" if self.kind else "anonymous"


ANONYMOUS = Principal()
"""Whoever comes without TLS, or without a certificate."""


def impostor(principal: Principal, node: NodeId) -> str:
    """Empty, or why that is not ``node``; of whoever proves nothing nothing can be said."""
    if principal is ANONYMOUS or (principal.kind == "node" and principal.name == node_name(node)):
        return ""
    return f"its certificate is {principal}'s, not node/{node_name(node)}'s"
