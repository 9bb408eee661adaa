"""What can be done with the state's disk: each job is a value that knows how to ``perform`` itself on a store.

Never: decide which comes next (``state_jobs`` does).
"""

from __future__ import annotations

import attrs
import msgspec

from replog.errors import Damaged
from replog.paxos.ballot import NodeId, node_name
from replog.paxos.effects import ReceivedChunk, SendChunk
from replog.storage.state.interface import StateSnapshot, StateStore

from .client_link import ClientLink


class SendPiece(msgspec.Struct, frozen=True, gc=False):
    """As ``SendChunk``, to a client that saves the state."""

    target: ClientLink
    snapshot: bytes
    position: int


Asked = SendChunk | SendPiece


def asker_name(target: NodeId | ClientLink) -> str:
    """For people."""
    return node_name(target) if isinstance(target, int) else target.peer_address


@attrs.frozen
class Flush:
    """Make what was set aside durable."""

    def perform(self, store: StateStore) -> None:
        store.flush()


@attrs.frozen
class Scrub:
    """Verify some rows; returns where the next scrub begins, and what is damaged."""

    place: bytes

    def perform(self, store: StateStore) -> tuple[bytes, list[Damaged]]:
        return store.scrub(self.place)


@attrs.frozen
class OpenSnapshot:
    """For whoever asked."""

    asked: Asked

    def perform(self, store: StateStore) -> StateSnapshot:
        return store.open_snapshot()


@attrs.frozen
class ReadChunk:
    """Bytes of an open snapshot, and whether they are the last."""

    snapshot: StateSnapshot
    target: NodeId | ClientLink
    position: int
    bytes_max: int

    def perform(self, store: StateStore) -> tuple[bytes, bool]:
        return self.snapshot.read(self.position, self.bytes_max)


@attrs.frozen
class BeginInstall:
    """A place for a snapshot; returns how much of it is durably here."""

    chunk: ReceivedChunk

    def perform(self, store: StateStore) -> int:
        store.begin_install(self.chunk.snapshot)
        return store.received_bytes(self.chunk.snapshot)


@attrs.frozen
class StoreChunk:
    chunk: ReceivedChunk

    def perform(self, store: StateStore) -> None:
        store.install_chunk(self.chunk.position, self.chunk.data)


@attrs.frozen
class PrepareInstall:
    """The slow part of an install: check what was received, and make it durable."""

    chunk: ReceivedChunk

    def perform(self, store: StateStore) -> None:
        store.prepare_install(self.chunk.applied_through)


Job = Flush | Scrub | OpenSnapshot | ReadChunk | BeginInstall | StoreChunk | PrepareInstall
