"""Track the open state snapshots: which one serves a request, and when each is closed.

A new transfer gets a new snapshot if the state has advanced, and running transfers keep theirs; otherwise none might
ever finish. A peer also needs the log above its snapshot, so it is never served from one below the compaction point. A
backup client needs no log, so its snapshot may be arbitrarily old.

Idle snapshots are closed. A peer backs off after a lost message, so a snapshot that a connected peer still needs stays
open for that peer's whole retry period. Otherwise a long transfer over a lossy connection would start over forever.
"""

import math
from typing import Final

import attrs

from replog.node.interface.client_link import ClientLink
from replog.node.interface.state_store_jobs import Asked
from replog.paxos.ballot import NodeId, Slot
from replog.paxos.catch_up.snapshot_fetch import retry_period_s
from replog.paxos.replica import Replica
from replog.storage.state.interface import StateSnapshot

SNAPSHOTS_MAX: Final = 8
"""The limit on open snapshots. The least recently used is evicted, preferring those that no peer is reading."""


@attrs.define(eq=False)
class _OpenSnapshot:
    snapshot: StateSnapshot
    read_at_s: float = -math.inf
    """The last time that any reader requested or was receiving a chunk."""
    fetched_at_s: float = -math.inf
    """The last time that a peer requested or was receiving a chunk."""
    fetchers: set[NodeId] = attrs.field(factory=set)
    """The peers whose latest chunk came from this snapshot."""
    sent: dict[NodeId, int] = attrs.field(factory=dict)
    """The peers that may still be receiving a chunk, with ``Peer.asked_round`` when it was sent."""
    unsent: dict[ClientLink, int] = attrs.field(factory=dict)
    """The clients that may still be receiving a chunk, with their unsent bytes at the last check."""

    def on_read(self, reader: NodeId | ClientLink, now_s: float) -> None:
        self.read_at_s = now_s
        if isinstance(reader, int):
            self.fetched_at_s = now_s


class OpenSnapshots:
    """The snapshots that are open for peers and backup clients.

    Args:
        idle_max_s: How long an unused snapshot, and the log above it, is retained if no connected peer needs it.
    """

    def __init__(self, replica: Replica, idle_max_s: float) -> None:
        self._replica = replica
        self._idle_max_s = idle_max_s
        self._retry_period_s = retry_period_s(replica.options)
        self._kept: dict[bytes, _OpenSnapshot] = {}
        """The open snapshots by name, at most ``SNAPSHOTS_MAX``."""
        self.are_harmless = False
        """Whether the last flush ran out of space although no snapshot was open, so snapshots are not the cause."""

    def add(self, snapshot: StateSnapshot, request: Asked, now_s: float) -> None:
        """Register a snapshot that was opened to serve a request."""
        if len(self._kept) >= SNAPSHOTS_MAX:
            self._close(min(self._kept.values(), key=lambda one: (self._is_fetched(one, now_s), one.read_at_s)))
        self._kept[snapshot.name] = entry = _OpenSnapshot(snapshot)
        entry.on_read(request.target, now_s)

    def find(self, request: Asked, newest: Slot, now_s: float) -> StateSnapshot | None:
        """Return the open snapshot that should serve a chunk request, or None if a new snapshot must be opened.

        That is the requested snapshot if it is still usable, or else one that matches the current state.
        """
        entry = self._kept.get(request.snapshot)
        if entry is None or (isinstance(request.target, int) and self._is_below_log(entry)):
            entry = next((one for one in self._kept.values() if one.snapshot.applied_through >= newest), None)
        if entry is None:
            return None
        entry.on_read(request.target, now_s)
        return entry.snapshot

    def on_sent(self, name: bytes, reader: NodeId | ClientLink) -> None:
        """Record that a chunk of snapshot ``name`` was sent to ``reader``."""
        if (entry := self._kept.get(name)) is None:
            return
        if not isinstance(reader, int):
            entry.unsent[reader] = 0
        elif (peer := self._replica.peers.get(reader)) is not None:
            entry.sent[reader] = peer.asked_round
            for other in self._kept.values():
                other.fetchers.discard(reader)
            entry.fetchers.add(reader)

    def _check_transfers(self, now_s: float) -> None:
        """Mark snapshots with a chunk in transit as active, because a slow transfer can outlast the idle timeout.

        A client that reads nothing counts as idle.
        """
        peers = self._replica.peers
        for entry in self._kept.values():
            for node, sent_in in list(entry.sent.items()):
                if node in peers and peers[node].is_receiving(sent_in):
                    entry.on_read(node, now_s)
                else:
                    del entry.sent[node]
            for link, unsent_bytes in list(entry.unsent.items()):
                if link.is_closed or not link.unsent_bytes:
                    del entry.unsent[link]
                elif link.unsent_bytes != unsent_bytes:
                    entry.unsent[link] = link.unsent_bytes
                    entry.on_read(link, now_s)

    def fetched_through(self, through: Slot, now_s: float) -> Slot:
        """Return the last slot, at most ``through``, that may be compacted while peers are fetching snapshots.

        Each of those peers will need the log entries that follow its snapshot.
        """
        self._check_transfers(now_s)
        fetched = [one.snapshot.applied_through for one in self._kept.values() if self._is_fetched(one, now_s)]
        return min([through, *fetched])

    def _is_fetched(self, entry: _OpenSnapshot, now_s: float) -> bool:
        """Return whether a peer is fetching the snapshot, or may be waiting to retry a request for it."""
        idle_max_s = max(self._idle_max_s, self._retry_period_s) if self._is_needed(entry) else self._idle_max_s
        return now_s <= entry.fetched_at_s + idle_max_s and not self._is_below_log(entry)

    def _is_needed(self, entry: _OpenSnapshot) -> bool:
        """Return whether a connected peer has begun to fetch the snapshot and has not reached its slot yet."""
        replies = (peer.reply for peer in self._replica.peers.values() if peer.node in entry.fetchers)
        return any(reply is not None and reply.applied_through < entry.snapshot.applied_through for reply in replies)

    def _is_below_log(self, entry: _OpenSnapshot) -> bool:
        """Return whether the log that follows the snapshot has been compacted, which makes it useless to a peer."""
        return entry.snapshot.applied_through < self._replica.compacted_through

    def close_idle(self, now_s: float) -> None:
        self._check_transfers(now_s)
        for entry in list(self._kept.values()):
            if now_s > entry.read_at_s + self._idle_max_s and not self._is_fetched(entry, now_s):
                self._close(entry)

    def make_space(self, now_s: float) -> None:
        """Close the open snapshots after a state flush ran out of space, so that LMDB can reuse pages and grow its map.

        If a flush also failed while no snapshot was open, the snapshots are not the cause. Peers may then keep
        fetching, because this state may be the only copy of data that they need.
        """
        is_fetched = any(self._is_fetched(one, now_s) for one in self._kept.values())
        if not (self.are_harmless and is_fetched):
            self.are_harmless = not self._kept
            self.close()

    def close(self) -> None:
        """Close all snapshots. Transfers in progress restart from offset 0."""
        for entry in list(self._kept.values()):
            self._close(entry)

    def _close(self, entry: _OpenSnapshot) -> None:
        del self._kept[entry.snapshot.name]
        entry.snapshot.close()
