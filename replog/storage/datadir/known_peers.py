"""Remember each peer's incarnation, to refuse a peer whose data directory was reformatted (P9).

An incarnation is the random id that formatting gives a directory. A peer that returns with a new incarnation has
forgotten its promises and must not vote. The record must survive a restart of the whole cluster, so the file is written
and fsynced before the first message of a new peer is handled. That happens once per peer.
"""

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from replog.errors import Damaged, Lacking
from replog.paxos.ballot import NodeId, node_name
from replog.storage.files.atomic import write_durably
from replog.storage.files.file_errors import file_errors
from replog.storage.lmdb.startup_fsync import settle
from replog.storage.log.records import seal, unseal

from .cluster_fingerprint_file import note_genesis

PEERS_FILE: Final = "peers"
_KEY: Final = PEERS_FILE.encode()


class KnownPeers:
    """A durable record of each peer's data directory id (incarnation), used to refuse a peer that was reformatted.

    The record is a file in the data directory ``path``.

    Raises:
        StorageError: The file is corrupt, or cannot be read or fsynced.
    """

    def __init__(self, path: Path) -> None:
        self._path = path / PEERS_FILE
        settle(self._path)
        self._incarnations = self._read()

    def remember(self, node: NodeId, incarnation: bytes) -> str:
        """Durably store the data directory id of a new peer. The id of a known peer stays as it is.

        Return the reason to refuse the peer while a lack of disk space or another resource prevents that, and otherwise
        ``""``. Raises ``StorageError`` if the disk fails.
        """
        if node in self._incarnations:
            return ""
        try:
            self.record({node: incarnation})
        except Lacking as error:
            return f"the data directory id of the new peer {node_name(node)} can't be stored at this moment: {error}"
        return ""

    def record(self, incarnations: Mapping[NodeId, bytes]) -> None:
        """Durably add the data directory ids of peers. Raises ``Lacking`` or ``StorageError``."""
        met = {**self._incarnations, **incarnations}
        self._write(met)
        self._incarnations = met

    @property
    def incarnations(self) -> Mapping[NodeId, bytes]:
        """The stored data directory id of every peer, including removed ones."""
        return self._incarnations

    def incarnation_of(self, node: NodeId) -> bytes:
        """Return the stored data directory id (incarnation) of a peer, or ``b""`` if the peer has never connected."""
        return self._incarnations.get(node, b"")

    def note_genesis(self, genesis: bytes) -> None:
        """Save the fingerprint of the cluster's first log batch in the ``genesis`` file.

        Disk errors are ignored, because the node can run without the file.
        """
        with suppress(OSError):
            note_genesis(self._path.parent, genesis)

    def _read(self) -> dict[NodeId, bytes]:
        with file_errors(f"{self._path} can't be read"):
            try:
                data = self._path.read_bytes()
            except FileNotFoundError:
                return {}
        try:
            return msgspec.msgpack.decode(unseal(_KEY, data), type=dict[NodeId, bytes])
        except (Damaged, msgspec.DecodeError) as error:
            raise Damaged(
                f"{self._path} is corrupt: {error}. If no other node was ever reformatted, delete the file: the node "
                "recreates it when its peers connect."
            ) from error

    def _write(self, incarnations: dict[NodeId, bytes]) -> None:
        with file_errors(f"{self._path} can't be written", "check the disk."):
            write_durably(self._path, seal(_KEY, msgspec.msgpack.encode(incarnations)))
