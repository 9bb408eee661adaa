"""The background jobs on the state store. Each is a value with a ``perform`` method; ``state_jobs`` schedules them."""

import attrs
import msgspec

from replog.errors import Damaged
from replog.paxos.ballot import NodeId, node_name
from replog.paxos.effects import ReceivedChunk, SendChunk
from replog.storage.state.interface import CompactionProgress, StateSnapshot, StateStore

from .client_link import ClientLink


class SendPiece(msgspec.Struct, frozen=True, gc=False):
    """A backup client's request for one chunk of a state snapshot. Peers use ``SendChunk`` instead."""

    target: ClientLink
    snapshot: bytes
    position: int


type Asked = SendChunk | SendPiece


def requester_name(target: NodeId | ClientLink) -> str:
    """Return the requester's node name or client address, for logs."""
    return node_name(target) if isinstance(target, int) else target.peer_address


@attrs.frozen
class Flush:
    """A job that durably writes the state's buffered changes, as collected by ``begin_flush``, to disk."""

    def perform(self, store: StateStore) -> None:
        store.flush()


@attrs.frozen
class Scrub:
    """Verify a batch of rows, and return the cursor for the next scrub and any corruption found."""

    place: bytes

    def perform(self, store: StateStore) -> tuple[bytes, list[Damaged]]:
        return store.scrub(self.place)


@attrs.frozen
class OpenSnapshot:
    """Open a snapshot of the state to serve a chunk request."""

    asked: Asked

    def perform(self, store: StateStore) -> StateSnapshot:
        return store.open_snapshot()


@attrs.frozen
class ReadChunk:
    """Read ``count`` chunks of an open snapshot, and return their joined data and whether the snapshot ends there."""

    snapshot: StateSnapshot
    target: NodeId | ClientLink
    position: int
    bytes_max: int
    """The size of one chunk."""
    count: int = 1

    def perform(self, store: StateStore) -> tuple[bytes, bool]:
        return self.snapshot.read(self.position, self.count * self.bytes_max)


@attrs.frozen
class BeginInstall:
    """Start or resume receiving a snapshot, and return how many of its bytes are already durable."""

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
    """Verify a received snapshot and make it durable. This is the slow part of an installation."""

    chunk: ReceivedChunk

    def perform(self, store: StateStore) -> None:
        store.prepare_install(self.chunk.applied_through)


@attrs.frozen
class CompactState:
    """Do the next step of returning the state file's free space to the disk."""

    def perform(self, store: StateStore) -> CompactionProgress:
        return store.compact_step()


type Job = Flush | Scrub | CompactState | OpenSnapshot | ReadChunk | BeginInstall | StoreChunk | PrepareInstall
