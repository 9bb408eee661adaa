"""Decide whether to accept a connection's ``Hello``, and build the ``Welcome`` that answers it."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol

from replog.apply.compatibility_parameters import (
    CLUSTER_VERSION_LABEL,
    PYTHON_LABEL,
    Terms,
    compatibility_parameters,
    difference,
)
from replog.apply.submission_format import ENVELOPE_BYTES
from replog.net.link import Link
from replog.node.driver.driver import Driver
from replog.node.interface.authorization import roles_of
from replog.node.interface.events import ClientOpened
from replog.node.second_founding import proves_second_founding
from replog.node.settings import ReplicaConfig
from replog.node.transport.bind_checks import is_encrypted
from replog.paxos.ballot import NodeId, node_name
from replog.paxos.cluster_identity import Lineage
from replog.storage.log.interface import Identity
from replog.wire.codec import Hello, Welcome
from replog.wire.principal import Principal
from replog.wire.version_negotiation import (
    BASE_PROFILE,
    Profile,
    allows_mixed_python,
    peer_refusal,
    wire_refusal,
    wire_version,
)


class PeerMemory(Protocol):
    """Durable storage for the data directory id of each known peer, and for the id of the log's first batch."""

    def refusal_of(self, node: NodeId, incarnation: bytes) -> str: ...

    @property
    def incarnations(self) -> Mapping[NodeId, bytes]: ...

    def incarnation_of(self, node: NodeId) -> bytes: ...

    def note_genesis(self, genesis: bytes) -> None: ...


class Handshake:
    """Validates the handshakes of one node's peers and clients."""

    def __init__(
        self,
        identity: Identity,
        config: ReplicaConfig,
        memory: PeerMemory,
        driver: Driver,
        links: Mapping[NodeId, Link],
    ) -> None:
        self._identity = identity
        self._config = config
        self.memory = memory
        self._driver = driver
        self._links = links
        self._address_book = driver.peer_handler.address_book
        self.has_met_first_cluster = False
        """Whether a peer has shown that this node founded a second cluster beside the peer's."""

    def refusal_of(self, hello: Hello) -> str:
        """Return the reason to refuse the sender of ``hello``, or an empty string to accept it."""
        own = self._identity
        if not hello.node and (
            refusal := wire_refusal(node_name(own.node), self._profile, "this client", hello.profile)
        ):
            return refusal
        if not hello.node and not hello.cluster:
            return ""
        restored = self._driver.applier.restored
        if restored is not None and hello.cluster == restored.cluster:
            return (
                f"cluster {own.cluster.hex()} has replaced {hello.cluster.hex()}: it was restored from a backup taken "
                f"at slot {restored.slot:,}, and later commands are lost. Check the current state, then create a new "
                "client"
            )
        if hello.cluster != own.cluster:
            advice = (
                "; one of the two has a wrong address"
                if hello.node
                else ", which it may have replaced: check the current state, then create a new client"
            )
            return f"{node_name(own.node)} belongs to cluster {own.cluster.hex()}, not {hello.cluster.hex()}{advice}"
        if not hello.node:
            return ""
        peer = NodeId(hello.node)
        if not self.memory.incarnations:  # after a crash, a node that has had peers may briefly seem to be alone
            membership, genesis = self._driver.replica.membership, self._driver.applier.genesis
            self.has_met_first_cluster |= proves_second_founding(hello, own.node, membership, genesis)
        return (
            self._address_book.refusal_of(peer, hello.incarnation, hello.version)
            or self.release_refusal(peer, hello.profile)
            or self._terms_refusal(peer, hello)
            or self.lineage_refusal(peer, hello.lineage)
            or self.memory.refusal_of(peer, hello.incarnation)
        )

    @property
    def _profile(self) -> Profile:
        return self._driver.upgrades.profile

    @property
    def _terms(self) -> Terms:
        return compatibility_parameters(self._config.sessions, self._profile.required_version)

    def release_refusal(self, peer: NodeId, theirs: Profile) -> str:
        """Return why this node's release cannot work with that of ``peer``, or an empty string."""
        return peer_refusal(node_name(self._identity.node), self._profile, node_name(peer), theirs)

    def _terms_refusal(self, peer: NodeId, hello: Hello) -> str:
        """Describe the first setting that must be equal on all nodes but differs on ``peer``; empty if none does."""
        own, theirs = self._profile, hello.profile
        negotiated = [] if theirs == BASE_PROFILE else [CLUSTER_VERSION_LABEL]
        if allows_mixed_python(own, theirs):
            negotiated.append(PYTHON_LABEL)
        differs = difference(self._terms, hello.terms, negotiated)
        if not differs:
            return ""
        advice = (
            "run the same Python on all members until `replog upgrade finalize` has allowed mixed versions"
            if differs.startswith(PYTHON_LABEL)
            else "use the same [sessions] settings on all members"
        )
        return (
            f"{node_name(peer)} and {node_name(self._identity.node)} would compute different states: {differs} (replog "
            f"{own.release} here, {theirs.release} there); {advice}"
        )

    def lineage_refusal(self, peer: NodeId, theirs: Lineage) -> str:
        """Return why ``peer`` belongs to another cluster with the same name, or an empty string.

        Clusters are told apart by the id of their log's first batch. A node that does not know its own yet accepts only
        peers that agree on that id. Otherwise it could mix the logs of two clusters.
        """
        lineages = {self._identity.node: self._lineage}
        if not self._lineage.genesis:
            lineages |= {other: link.lineage for other, link in self._links.items() if other != peer}
        return next(filter(None, (known.refusal_of(node, peer, theirs) for node, known in lineages.items())), "")

    @property
    def _lineage(self) -> Lineage:
        return Lineage.of(self._driver.applier.genesis, self._driver.replica.membership)

    def opened(self, client: int, principal: Principal, profile: Profile) -> ClientOpened:
        """Return the driver event for an accepted client, with its authenticated name and its roles."""
        return ClientOpened(
            client,
            _authenticated_name(principal),
            roles_of(principal, self._config.access),
            wire_version(self._profile, profile),
        )

    def welcome(self, refusal: str, principal: Principal, node: int) -> Welcome:
        """Return the reply to a ``Hello`` from peer ``node``, or from a client if ``node`` is 0.

        While plaintext connections are allowed, a client is not told its authenticated name, so that its sessions
        continue if it reconnects without TLS.
        """
        own, config, restored = self._identity, self._config, self._driver.applier.restored
        return Welcome(
            own.cluster,
            own.node,
            own.incarnation,
            refusal,
            self._address_book.told,
            min(config.node.command_bytes_max + ENVELOPE_BYTES, config.paxos.batch_bytes_max),
            self._terms,
            self._address_book.version,
            restored.cluster if restored else b"",
            _authenticated_name(principal) if is_encrypted(self._config) else "",
            self._driver.replica.peers.remembered(NodeId(node), self.memory.incarnation_of(NodeId(node))),
            self._driver.replica.is_leading,
            self._lineage,
            self._profile,
        )


def _authenticated_name(principal: Principal) -> str:
    return str(principal) if principal.kind else ""
