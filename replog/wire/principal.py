"""The authenticated identity of the other end of a connection. It never holds an unverified claim."""

from collections.abc import Iterable
from typing import Literal

import attrs

from replog.paxos.ballot import NodeId, node_name
from replog.paxos.member_labels import has_label, is_label


@attrs.frozen
class Principal:
    """The identity in the TLS certificate of the other end of a connection.

    Attributes:
        kind: ``node`` or ``client``, or empty if the other end is unauthenticated.
        name: The node name such as ``n3``, the node's label such as ``web-0``, or the client name. Empty if the other
            end is unauthenticated.
    """

    kind: Literal["", "node", "client"] = ""
    name: str = ""

    @property
    def label(self) -> str:
        """The label that a node's certificate names instead of a node id, or ""."""
        return self.name if self.kind == "node" and is_label(self.name) else ""

    def __str__(self) -> str:
        """Return the identity as it appears in settings and logs, such as ``client/shop-1``."""
        return f"{self.kind}/{self.name}" if self.kind else "anonymous"


ANONYMOUS = Principal()
"""The identity of a peer or client that connects without TLS or without a certificate."""


def identity_mismatch(
    principal: Principal, node: NodeId, incarnation: bytes = b"", addresses: Iterable[str] = ()
) -> str:
    """Return why ``principal`` cannot be ``node``, or "" if it matches or is anonymous and cannot be checked.

    A certificate may name a label, a stable name such as ``web-0``, instead of a node id. The node's own label is
    then taken from its data directory id (``incarnation``) or, failing that, from its ``addresses``.
    """
    if principal is ANONYMOUS or (principal.kind == "node" and principal.name == node_name(node)):
        return ""
    if principal.label:
        is_match = has_label(principal.label, incarnation, addresses)
        return "" if is_match else f"its certificate is for {principal}, and {node_name(node)} does not have that label"
    return f"its certificate is for {principal}, not node/{node_name(node)}"
