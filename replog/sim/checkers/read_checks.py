"""Whose word a linearizable read is answered on: others have to say after it came that its node still leads."""

from __future__ import annotations

from replog.paxos.ballot import NodeId, node_name
from replog.paxos.effects import ReadReady
from replog.paxos.membership import Membership
from replog.paxos.messages import Confirm

from .violations import violation


class ReadChecker:
    """What nodes have asked of others before each read came, and when it was answered."""

    def __init__(self) -> None:
        self._asked: dict[NodeId, Confirm] = {}
        """By each node, last."""
        self._asked_before: dict[tuple[NodeId, int], Confirm | None] = {}

    def on_asked(self, node: NodeId, message: Confirm) -> None:
        """A node asks whether it still leads; a question that is sent again is the same."""
        self._asked[node] = message

    def on_read(self, node: NodeId, read_id: int) -> None:
        """A read comes to a node."""
        self._asked_before[node, read_id] = self._asked.get(node)

    def on_ready(self, node: NodeId, ready: ReadReady, membership: Membership) -> None:
        """Reads may be answered; a lone voter asks nobody."""
        asked = self._asked.get(node)
        before = [self._asked_before.pop((node, read_id)) for read_id in ready.read_ids]
        if len(membership.voters) > 1 and asked in before:
            raise violation("linearizable read", f"{node_name(node)} answers a read on {asked}, sent before it came")
