"""The authenticated identity of the other end of a connection. It never holds an unverified claim."""

from __future__ import annotations

from typing import Literal

import attrs

from replog.paxos.ballot import NodeId, node_name


@attrs.frozen
class Principal:
    """The identity in the TLS certificate of the other end of a connection.

    Attributes:
        kind: ``node`` or ``client``, or empty if the other end is unauthenticated.
        name: The node name, such as ``n3``, or the client name. Empty if the other end is unauthenticated.
    """

    kind: Literal["", "node", "client"] = ""
    name: str = ""

    def __str__(self) -> str:
        """Return the identity as it appears in settings and logs, such as ``client/shop-1``."""
        return f"{self.kind}/{self.name}" if self.kind else "anonymous"


ANONYMOUS = Principal()
"""The identity of a peer or client that connects without TLS or without a certificate."""


def identity_mismatch(principal: Principal, node: NodeId) -> str:
    """Return why ``principal`` cannot be ``node``, or "" if it matches or is anonymous and cannot be checked."""
    if principal is ANONYMOUS or (principal.kind == "node" and principal.name == node_name(node)):
        return ""
    return f"its certificate is for {principal}, not node/{node_name(node)}"
