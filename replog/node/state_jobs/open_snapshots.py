"""The snapshots of the state that are open: which one an asker reads, and how long each of them stays.

Whoever begins gets a new one if the state has gone on, and takes nobody's away: a state that begins anew whenever
somebody else begins is never whole. A node needs the log above its snapshot, too, to go on from there; a backup does
not, and what it reads may be as old as its link is slow.

Never: keep one that nobody asks for; give a node one that it can't go on from.
"""

from __future__ import annotations

import math
from typing import Final

import attrs

from replog.node.interface.client_link import ClientLink
from replog.node.interface.jobs import Asked
from replog.paxos.ballot import NodeId, Slot
from replog.paxos.replica import Replica
from replog.storage.state.interface import StateSnapshot

SNAPSHOTS_MAX: Final = 8
"""One more takes the place of whichever was asked for least lately, of those that no node reads if there are any."""


@attrs.define(eq=False)
class _Kept:
    snapshot: StateSnapshot
    read_at_s: float = -math.inf
    """When somebody asked for it last, or still received a chunk of it."""
    fetched_at_s: float = -math.inf
    """When a node did."""
    sent: dict[NodeId, int] = attrs.field(factory=dict)
    """Which nodes may still receive a chunk of it, and ``Peer.asked_round`` when that left."""
    unsent: dict[ClientLink, int] = attrs.field(factory=dict)
    """Which clients may, and how many bytes their links had not taken yet when they were looked at last."""

    def on_read(self, reader: NodeId | ClientLink, now_s: float) -> None:
        self.read_at_s = now_s
        if isinstance(reader, int):
            self.fetched_at_s = now_s


class OpenSnapshots:
    """All of them are closed in the end.

    ``idle_max_s``: so long one is kept, and the log above it, when nobody asks for more.
    """

    def __init__(self, replica: Replica, idle_max_s: float) -> None:
        self._replica = replica
        self._idle_max_s = idle_max_s
        self._kept: dict[bytes, _Kept] = {}
        self.are_harmless = False
        """A flush has found no room though none was open, and none has succeeded since."""

    def add(self, snapshot: StateSnapshot, asked: Asked, now_s: float) -> None:
        """It was opened for whoever ``asked``."""
        if len(self._kept) >= SNAPSHOTS_MAX:
            self._close(min(self._kept.values(), key=lambda one: (self._is_fetched(one, now_s), one.read_at_s)))
        self._kept[snapshot.name] = kept = _Kept(snapshot)
        kept.on_read(asked.target, now_s)

    def find(self, asked: Asked, newest: Slot, now_s: float) -> StateSnapshot | None:
        """The one that this is read from: its own, or one that is as new as the state; None: one is to be opened."""
        kept = self._kept.get(asked.snapshot)
        if kept is None or (isinstance(asked.target, int) and self._is_below_log(kept)):
            kept = next((one for one in self._kept.values() if one.snapshot.applied_through >= newest), None)
        if kept is None:
            return None
        kept.on_read(asked.target, now_s)
        return kept.snapshot

    def on_sent(self, name: bytes, reader: NodeId | ClientLink) -> None:
        """A chunk has left."""
        if (kept := self._kept.get(name)) is None:
            return
        if not isinstance(reader, int):
            kept.unsent[reader] = 0
        elif (peer := self._replica.peers.get(reader)) is not None:
            kept.sent[reader] = peer.asked_round

    def _look_at_links(self, now_s: float) -> None:
        """Over a slow link a chunk takes longer than anybody may be idle. A client that takes nothing is idle."""
        peers = self._replica.peers
        for kept in self._kept.values():
            for node, sent_in in list(kept.sent.items()):
                if node in peers and peers[node].is_receiving(sent_in):
                    kept.on_read(node, now_s)
                else:
                    del kept.sent[node]
            for link, unsent_bytes in list(kept.unsent.items()):
                if link.is_closed or not link.unsent_bytes:
                    del kept.unsent[link]
                elif link.unsent_bytes != unsent_bytes:
                    kept.unsent[link] = link.unsent_bytes
                    kept.on_read(link, now_s)

    def fetched_through(self, through: Slot, now_s: float) -> Slot:
        """Above this, at most ``through``, the log is needed by a node that fetches the state."""
        if not self._kept:
            return through
        self._look_at_links(now_s)
        fetched = [one.snapshot.applied_through for one in self._kept.values() if self._is_fetched(one, now_s)]
        return min([through, *fetched])

    def _is_fetched(self, kept: _Kept, now_s: float) -> bool:
        return now_s <= kept.fetched_at_s + self._idle_max_s and not self._is_below_log(kept)

    def _is_below_log(self, kept: _Kept) -> bool:
        """Whether a node can't go on from it, and has to begin anew."""
        return kept.snapshot.applied_through < self._replica.compacted_through

    def close_idle(self, now_s: float) -> None:
        if not self._kept:
            return
        self._look_at_links(now_s)
        for kept in list(self._kept.values()):
            if now_s > kept.read_at_s + self._idle_max_s:
                self._close(kept)

    def make_room(self, now_s: float) -> None:
        """A flush has found none. Snapshots keep the file's map as large as it is, and pages from being used again, so
        they go, and it is tried without. If that fails, too, they are not the cause: nodes may fetch the state, which
        may be the only one that has what they lack."""
        is_fetched = any(self._is_fetched(one, now_s) for one in self._kept.values())
        if not (self.are_harmless and is_fetched):
            self.are_harmless = not self._kept
            self.close()

    def close(self) -> None:
        """Whoever still reads begins anew."""
        for kept in list(self._kept.values()):
            self._close(kept)

    def _close(self, kept: _Kept) -> None:
        del self._kept[kept.snapshot.name]
        kept.snapshot.close()
