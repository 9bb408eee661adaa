"""Who waits for a piece of the state: nodes that install it, and clients that save it.

Never: grow with what one of them asks; let one that asks much keep another one waiting.
"""

from __future__ import annotations

from typing import Final

from replog.node.interface.client_link import ClientLink
from replog.node.interface.jobs import Asked, SendPiece
from replog.paxos.ballot import NodeId
from replog.paxos.effects import SendChunk

SAVERS_MAX: Final = 4
"""Clients that wait at the same time; one more takes the place of whoever waits longest."""
SAVER_ASKS_MAX: Final = 2
"""Pieces that a client may wait for: the next one is made while it takes one in. A node asks for one at a time."""


class SnapshotRequests:
    """In the order in which they have their turn."""

    def __init__(self) -> None:
        self.waiting: dict[NodeId | ClientLink, list[Asked]] = {}
        """Not to be changed from outside."""

    def add(self, asked: Asked) -> None:
        """It wants this, too; of what it asked before, the oldest goes if that is too much: it has forgotten it."""
        asks = self.waiting.setdefault(asked.target, [])
        if asked not in asks:
            asks.append(asked)
        del asks[: -SAVER_ASKS_MAX if isinstance(asked, SendPiece) else -1]
        savers = [target for target, (first, *_) in self.waiting.items() if isinstance(first, SendPiece)]
        if len(savers) > SAVERS_MAX:
            del self.waiting[savers[0]]

    def take(self) -> Asked:
        """What is done next; whoever wants more waits behind the others."""
        target = next(iter(self.waiting))
        asked, *more = self.waiting.pop(target)
        if more:
            self.waiting[target] = more
        return asked

    def put_off(self, target: NodeId | ClientLink, snapshot: bytes, position: int) -> None:
        """It takes more than one turn, and goes on behind the others; a node may have asked anew meanwhile."""
        if not isinstance(target, int):
            self.add(SendPiece(target, snapshot, position))
        elif target not in self.waiting:
            self.add(SendChunk(target, snapshot, position))

    def give_back(self, asked: Asked) -> None:
        """It could not be done yet, and comes first; unless its asker has asked again meanwhile."""
        if asked.target not in self.waiting:
            self.waiting = {asked.target: [asked], **self.waiting}
