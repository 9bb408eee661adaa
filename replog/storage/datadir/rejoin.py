"""Convert a data directory with an untrustworthy log into that of a new node, keeping the applied state.

The old node's promises and accepted values are discarded with the log. The state holds only chosen commands, so the new
node starts as if it had just installed a snapshot. It must never vote under the old node's id (P9).

Each step is durable before the next begins, and an interrupted rejoin resumes at the first incomplete step:

1. Write the ``rejoin`` marker file with the new identity. A node refuses to start while it exists.
2. Change the cluster's membership.
3. Recreate the log for the new node.
4. Write the ``origin`` and ``identity`` files.
5. Remove the marker.

If the cluster refuses the membership change, the directory stays as it was.
"""

import secrets
from contextlib import AbstractContextManager
from pathlib import Path
from types import TracebackType
from typing import Final

import msgspec

from replog.errors import Damaged, Refused
from replog.paxos.ballot import NodeId
from replog.paxos.membership import Membership
from replog.storage.files.atomic import fsync_directory, write_durably
from replog.storage.files.file_errors import file_errors
from replog.storage.log.environment import create_log
from replog.storage.log.interface import Identity
from replog.storage.log.records import decode_identity, encode_identity, seal, unseal
from replog.storage.state.environment import remove_directory
from replog.support.cleanup import on_error

from .cluster_fingerprint_file import note_genesis
from .copy_mark import COPY_MARK_FILE
from .first_release_migration import refuse_first_release
from .layout import (
    IDENTITY_FILE,
    LOG_FOLDER,
    REJOIN_FILE,
    DirectoryLock,
    read_identity,
    refuse_unformatted,
    write_origin,
)

_KEY: Final = REJOIN_FILE.encode()


class RejoinMarker(msgspec.Struct, array_like=True, frozen=True):
    """The contents of the ``rejoin`` marker file: the directory's old and new identity.

    Attributes:
        was: The old node's id.
        was_incarnation: The old node's random data directory id.
        was_voter: Whether the old node was a voter.
        identity: The new identity, encoded.
    """

    was: NodeId
    was_incarnation: bytes
    was_voter: bool
    identity: bytes


class RejoiningDirectory:
    """A data directory that is locked for a rejoin until the ``with`` block ends.

    Args:
        path: The data directory.

    Raises:
        Refused: The directory is not formatted, has a corrupt identity, or is in use.
        StorageError: The directory cannot be read.
    """

    def __init__(self, path: Path) -> None:
        refuse_unformatted(path)
        refuse_first_release(path)
        with _disk_errors(path):
            self._lock = DirectoryLock(path)
            self.path = path
            with on_error(self._lock.release):
                self.becoming = self._read_note()
                owner = read_identity(path)
        if owner is None:
            self._lock.release()
            raise Refused(
                f"{path / IDENTITY_FILE} is corrupt, so the directory's node is unknown. Join the cluster "
                "with an empty directory instead (`replog join`)."
            )
        self.owner: Identity = owner
        """The identity that the directory currently has."""

    def __enter__(self) -> RejoiningDirectory:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._lock.release()

    @property
    def identity(self) -> Identity:
        """The identity that the directory will have after the rejoin."""
        assert self.becoming is not None
        return decode_identity(self.becoming.identity)

    def note(self, node: NodeId, membership: Membership) -> None:
        """Begin a rejoin under the new node id ``node``, by writing the marker file that blocks startup until it ends.

        Raises ``StorageError``.
        """
        owner = self.owner
        identity = Identity(owner.cluster, node, secrets.token_bytes(16), membership)
        was_voter = membership.is_voter(owner.node)
        becoming = RejoinMarker(owner.node, owner.incarnation, was_voter, encode_identity(identity))
        with _disk_errors(self.path):
            write_durably(self.path / REJOIN_FILE, seal(_KEY, msgspec.msgpack.encode(becoming)))
        self.becoming = becoming

    def withdraw(self) -> None:
        """Cancel the rejoin: remove its marker file and keep the current identity. Raises ``StorageError``."""
        with _disk_errors(self.path):
            (self.path / REJOIN_FILE).unlink(missing_ok=True)
            fsync_directory(self.path)
        self.becoming = None

    def become(self, membership: Membership, genesis: bytes = b"") -> Identity:
        """Finish the rejoin after the membership change: create an empty log and identity, and keep the state.

        Args:
            membership: The membership that includes the new node as a learner.
            genesis: The fingerprint of the cluster's first log batch, if known.

        Raises:
            StorageError: The directory cannot be written.
        """
        noted = self.identity
        identity = Identity(noted.cluster, noted.node, noted.incarnation, membership)
        log_path = self.path / LOG_FOLDER
        with _disk_errors(self.path):
            remove_directory(log_path)
            log_path.mkdir(mode=0o700)
            create_log(log_path, identity)
            fsync_directory(log_path)
            write_origin(self.path)
            (self.path / COPY_MARK_FILE).unlink(missing_ok=True)  # with its new id it is no longer a copy
            note_genesis(self.path, genesis)
            write_durably(self.path / IDENTITY_FILE, encode_identity(identity))
        self.withdraw()
        self.owner = identity
        return identity

    def _read_note(self) -> RejoinMarker | None:
        try:
            data = (self.path / REJOIN_FILE).read_bytes()
        except FileNotFoundError:
            return None
        try:
            return msgspec.msgpack.decode(unseal(_KEY, data), type=RejoinMarker)
        except (Damaged, msgspec.DecodeError) as error:
            raise Refused(
                f"{self.path / REJOIN_FILE} is corrupt ({error}). Use `replog member list` to find the node that last "
                "joined from this machine, remove that node, and join with an empty directory."
            ) from error


def _disk_errors(path: Path) -> AbstractContextManager[None]:
    return file_errors(f"{path} can't be changed")
