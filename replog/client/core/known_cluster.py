"""Keep a client with one cluster, although a cluster that was founded again under its name has the same id (sans-IO).

``KnownCluster`` compares each handshake with the earlier ones. A new client has no earlier ones, so ``EndpointSurvey``
compares its first handshake with its other endpoints.

Without a majority of the endpoints, a new client rejects the node if another cluster answers, or if the node is the
only founder and no other node has joined it.
"""

from collections.abc import Sequence

from replog.paxos.member_labels import label_hash
from replog.wire.codec import Welcome


class KnownCluster:
    """What the accepted handshakes have shown of one cluster, starting with ``first``."""

    def __init__(self, first: Welcome) -> None:
        self.cluster = first.cluster
        self._genesis = b""
        """The first genesis id that a handshake has shown. Once set, it never changes."""
        self._membership_version = 0
        """The highest membership version that a handshake has shown. It only rises."""
        self._incarnations: dict[int, bytes] = {}
        """The id of each node's data directory, as of that node's last accepted handshake."""
        self.note(first)

    def note(self, welcome: Welcome) -> None:
        """Record the handshake of a node that belongs to this cluster."""
        self._genesis = self._genesis or welcome.lineage.genesis
        self._membership_version = max(self._membership_version, welcome.version)
        self._incarnations[welcome.node] = welcome.incarnation

    def includes(self, welcome: Welcome) -> bool:
        """Return whether the node that sent ``welcome`` may belong to this cluster.

        The id of the log's first batch (the genesis) decides. A cluster without commands has none, and then the node's
        data directory id decides, which never changes (M7). An unknown node that still has the first membership, after
        this cluster has left it, is either newly founded or too far behind to be useful.
        """
        if welcome.cluster != self.cluster:
            return False
        if self._genesis and welcome.lineage.genesis:
            return welcome.lineage.genesis == self._genesis
        if welcome.node in self._incarnations:
            return welcome.incarnation == self._incarnations[welcome.node]
        return not welcome.version == 1 < self._membership_version


class EndpointSurvey:
    """Decides whether the first node that answers a client belongs to the cluster that its endpoints mean.

    It does if a majority of the endpoints are members of that node's cluster. The member addresses in the handshake
    usually show that. Otherwise the caller connects to the endpoints in ``unknown``, and reports each answer.

    Args:
        endpoints: The addresses with which the client was created.
        address: The address of the first node.
        first: That node's handshake.
    """

    def __init__(self, endpoints: Sequence[str], address: str, first: Welcome) -> None:
        self._endpoints = endpoints
        self._first = first
        self._own = {address, *(member for _, member in first.members)}
        self._foreign: list[str] = []
        """The endpoints at which a node of another cluster has answered."""

    @property
    def unknown(self) -> list[str]:
        """The endpoints that are known neither as members nor as nodes of another cluster."""
        return [address for address in self._endpoints if address not in self._own and address not in self._foreign]

    @property
    def has_majority(self) -> bool:
        """Whether most endpoints are known to belong to the first node's cluster."""
        return 2 * len(self._own.intersection(self._endpoints)) > len(self._endpoints)

    def on_answer(self, address: str, welcome: Welcome) -> None:
        """Record the handshake of the node at the endpoint ``address``."""
        earlier, later = sorted((self._first, welcome), key=lambda one: one.version)
        # The earlier membership comes first, so that a member which lags behind is not taken for another cluster.
        # A lone founder cannot lag behind, so it has the genesis if any member does.
        is_same = KnownCluster(earlier).includes(later) and (
            not _is_lone_founder(earlier) or earlier.lineage.genesis == later.lineage.genesis
        )
        if is_same:
            self._own.add(address)
        else:
            self._foreign.append(address)

    @property
    def refusal(self) -> str:
        """Why the client must not use the first node, or empty if it may.

        Silent endpoints count only against a lone founder, which one lost volume can have caused to found again.
        """
        if self.has_majority:
            return ""
        if self._foreign:
            return (
                f"it belongs to another cluster than {', '.join(sorted(self._foreign))}; list the endpoints of one "
                "cluster only"
            )
        if _is_lone_founder(self._first):
            return (
                f"it has founded a cluster alone, and {', '.join(self.unknown)} may hold an earlier one; start the "
                "other nodes, or list only this node as an endpoint"
            )
        return ""


def _is_lone_founder(welcome: Welcome) -> bool:
    """Return whether a node founded its cluster alone in bootstrap mode, and no other node has joined it."""
    return welcome.lineage.founders == (welcome.node,) and bool(label_hash(welcome.incarnation))
