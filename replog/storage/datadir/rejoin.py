"""A directory whose log can't be trusted becomes that of a new node, and keeps its state.

What its node promised and accepted goes with the log; the state holds nothing but what was chosen. So the new node
begins as one does that has just received a state from a peer, only that it had it already.

The steps, each durable before the next, so that whoever is killed between two begins again with the first one that was
not done: a note says who the directory is becoming, and from then on no node starts from it; the members change; the
log is made anew, for the new node; origin and identity are written; the note goes.

Never: let a node start that could speak for the one before it (P9).
"""

from __future__ import annotations

import secrets
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import TracebackType
from typing import Final

import msgspec

from replog.errors import Damaged, Refused, StorageError
from replog.paxos.ballot import NodeId
from replog.paxos.membership import Membership
from replog.process.resources import lacking
from replog.storage.files.atomic import sync_folder, write_durably
from replog.storage.log.environment import create_log
from replog.storage.log.interface import Identity
from replog.storage.log.records import decode_identity, encode_identity, seal, unseal

from .genesis import note_genesis
from .layout import (
    IDENTITY_FILE,
    LOG_FOLDER,
    REJOIN_FILE,
    DirectoryLock,
    read_identity,
    refuse_unformatted,
    write_origin,
)
from .migration import refuse_first_release

_KEY: Final = REJOIN_FILE.encode()


class Becoming(msgspec.Struct, array_like=True, frozen=True):
    """Who a directory was, and who it is becoming.

    Parameters
    ----------
    was: whose it was, and its incarnation.
    was_voter: whether that node had a vote.
    identity: the new one, as it is stored.
    """

    was: NodeId
    was_incarnation: bytes
    was_voter: bool
    identity: bytes


class RejoiningDirectory:
    """A formatted directory, locked as long as the block lasts.

    Parameters
    ----------
    path: of the data directory.

    Raises
    ------
    Refused: it is not formatted, its identity is damaged, or another process uses it.
    StorageError: it can't be read.
    """

    def __init__(self, path: Path) -> None:
        refuse_unformatted(path)
        refuse_first_release(path)
        with _disk_errors(path):
            self._lock = DirectoryLock(path)
            self.path = path
            try:
                self.becoming = self._read_note()
                owner = read_identity(path)
            except BaseException:
                self._lock.release()
                raise
        if owner is None:
            self._lock.release()
            raise Refused(
                f"{path / IDENTITY_FILE} is damaged, so nobody can say whose directory this was: let its machine join "
                "with an empty one (`replog join`)."
            )
        self.owner: Identity = owner
        """Who it belongs to at the moment."""

    def __enter__(self) -> RejoiningDirectory:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._lock.release()

    @property
    def identity(self) -> Identity:
        """Of the node that the directory is becoming."""
        assert self.becoming is not None
        return decode_identity(self.becoming.identity)

    def note(self, node: NodeId, membership: Membership) -> None:
        """It is becoming that of ``node``: from here on no node starts from it. Raises ``StorageError``."""
        owner = self.owner
        identity = Identity(owner.cluster, node, secrets.token_bytes(16), membership)
        was_voter = membership.is_voter(owner.node)
        becoming = Becoming(owner.node, owner.incarnation, was_voter, encode_identity(identity))
        with _disk_errors(self.path):
            write_durably(self.path / REJOIN_FILE, seal(_KEY, msgspec.msgpack.encode(becoming)))
        self.becoming = becoming

    def withdraw(self) -> None:
        """It stays what it is. Raises ``StorageError``."""
        with _disk_errors(self.path):
            (self.path / REJOIN_FILE).unlink(missing_ok=True)
            sync_folder(self.path)
        self.becoming = None

    def become(self, membership: Membership, genesis: bytes = b"") -> Identity:
        """The members know the new node: its log begins, empty, beside the state as it is.

        ``membership``: the one that it is a learner of. ``genesis``: see ``storage.datadir.genesis``. Raises
        ``StorageError``.
        """
        noted = self.identity
        identity = Identity(noted.cluster, noted.node, noted.incarnation, membership)
        log_path = self.path / LOG_FOLDER
        with _disk_errors(self.path):
            if log_path.exists():
                shutil.rmtree(log_path)
            log_path.mkdir(mode=0o700)
            create_log(log_path, identity)
            sync_folder(log_path)
            write_origin(self.path)
            note_genesis(self.path, genesis)
            write_durably(self.path / IDENTITY_FILE, encode_identity(identity))
        self.withdraw()
        self.owner = identity
        return identity

    def _read_note(self) -> Becoming | None:
        try:
            data = (self.path / REJOIN_FILE).read_bytes()
        except FileNotFoundError:
            return None
        try:
            return msgspec.msgpack.decode(unseal(_KEY, data), type=Becoming)
        except (Damaged, msgspec.DecodeError) as error:
            raise Refused(
                f"{self.path / REJOIN_FILE} is damaged ({error}): see in `replog member list` which node joined from "
                "this machine last, remove it, and let the machine join with an empty directory."
            ) from error


@contextmanager
def _disk_errors(path: Path) -> Iterator[None]:
    """What the system says becomes an error that names the directory."""
    try:
        yield
    except OSError as error:
        what = f"{path} can't be changed"
        raise lacking(what, error) or StorageError(f"{what}: {error}; check its owner and the disk.") from error
