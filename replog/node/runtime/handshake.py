"""Who is let in over a link, and what a node says of itself to whoever greets it.

Never: trust what a greeting says beyond what it proves.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol

from replog.apply.compatibility import difference, machine_terms
from replog.apply.submissions import ENVELOPE_BYTES
from replog.net.link import Link
from replog.node.driver.driver import Driver
from replog.node.interface.authorization import roles_of
from replog.node.interface.events import ClientOpened
from replog.node.settings import ReplicaConfig
from replog.node.transport.bind_checks import is_encrypted
from replog.paxos.ballot import NodeId, node_name
from replog.paxos.cluster_identity import Lineage
from replog.storage.log.interface import Identity
from replog.wire.codec import Hello, Welcome
from replog.wire.principal import Principal


class PeerMemory(Protocol):
    """Remembers which peers were met, and how the cluster began."""

    def refusal_of(self, node: NodeId, incarnation: bytes) -> str: ...

    def incarnation_of(self, node: NodeId) -> bytes: ...

    def note_genesis(self, genesis: bytes) -> None: ...


class Handshake:
    """The door of one node."""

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
        self._terms = machine_terms(config.sessions)
        self.memory = memory
        self._driver = driver
        self._links = links
        self._reach = driver.following.reach

    def refusal_of(self, hello: Hello) -> str:
        """Empty, or the reason why whoever says this hello is refused."""
        own = self._identity
        if not hello.node and not hello.cluster:
            return ""
        restored = self._driver.applier.restored
        if restored is not None and hello.cluster == restored.cluster:
            return (
                f"cluster {own.cluster.hex()} has taken the place of {hello.cluster.hex()}: it was restored from what "
                f"that one had at slot {restored.slot:,}, and what it did later is not here. Look at what is, then "
                "connect anew"
            )
        if hello.cluster != own.cluster:
            advice = (
                "; one of the two has a wrong address"
                if hello.node
                else ", whose place it may have taken: look at what is there, then make a new client"
            )
            return f"{node_name(own.node)} belongs to cluster {own.cluster.hex()}, not {hello.cluster.hex()}{advice}"
        if not hello.node:
            return ""
        peer = NodeId(hello.node)
        refusal = self._reach.refusal_of(peer, hello.incarnation, hello.version)
        if refusal:
            return refusal
        differs = difference(self._terms, hello.terms)
        if differs:
            return (
                f"{node_name(peer)} and {node_name(own.node)} would make different states of one log: {differs}; run "
                "the same release, the same Python and the same [sessions] on all members"
            )
        return self.stranger(peer, hello.lineage) or self.memory.refusal_of(peer, hello.incarnation)

    def stranger(self, peer: NodeId, theirs: Lineage) -> str:
        """Empty, or why ``peer`` is of another cluster with the same name.

        Who does not know how its own began hears those of one alone: it would learn a part of its log from each.
        """
        heard = {self._identity.node: self._lineage}
        if not self._lineage.genesis:
            heard |= {other: link.lineage for other, link in self._links.items() if other != peer}
        return next(filter(None, (known.refusal_of(node, peer, theirs) for node, known in heard.items())), "")

    @property
    def _lineage(self) -> Lineage:
        return Lineage.of(self._driver.applier.genesis, self._driver.replica.membership)

    def opened(self, client: int, principal: Principal) -> ClientOpened:
        """What the driver hears of a client that was let in."""
        return ClientOpened(client, _proved(principal), roles_of(principal, self._config.access))

    def welcome(self, refusal: str, principal: Principal, node: int) -> Welcome:
        """What to answer to a hello, of ``node`` or of a client (0).

        While links without TLS are let in no client is told its name: its sessions go on where it comes without.
        """
        own, config, restored = self._identity, self._config, self._driver.applier.restored
        return Welcome(
            own.cluster,
            own.node,
            own.incarnation,
            refusal,
            self._reach.told,
            min(config.node.command_bytes_max + ENVELOPE_BYTES, config.paxos.batch_bytes_max),
            self._terms,
            self._reach.version,
            restored.cluster if restored else b"",
            _proved(principal) if is_encrypted(self._config) else "",
            self._driver.replica.peers.remembered(NodeId(node), self.memory.incarnation_of(NodeId(node))),
            self._driver.replica.is_leading,
            self._lineage,
        )


def _proved(principal: Principal) -> str:
    return str(principal) if principal.kind else ""
