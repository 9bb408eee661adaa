"""A node's data directory: who it belongs to, who holds it, and formatting it once.

```
DIR/            0700
  identity      who this directory belongs to; written last by formatting, so its presence says "formatted"
  origin        which file on the disk the log is, so that a copy of the directory is told from the original
  lock          held (flock) by the process that uses the directory; its text is that process's id
  rejoin        only while it is becoming another node's (``rejoining``): nothing starts from it then
  genesis       with which batch its cluster began, as soon as that is known (``genesis``)
  founding      only while a state is brought into it (``founding``): nothing starts from it then
  migrated      only if the first release formatted the directory (``migration``)
  log/          LMDB: everything Paxos must not forget, with the identity once more
  state/        LMDB: the state machine's data; made by the state store
```

Nothing here ever starts afresh where something was before: a directory that is empty, foreign, damaged or in use is
refused with the next step in the message, because a node that forgot what it promised must not vote (P9).

Never: start fresh on a damaged directory.
"""

from __future__ import annotations

import errno
import fcntl
import os
import secrets
import shlex
import shutil
import struct
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from replog.errors import Damaged, Refused, ReplogError, StorageError, StorageFull
from replog.paxos.ballot import NodeId, node_name
from replog.paxos.membership import Membership
from replog.process.logger import Logger
from replog.process.resources import lacking
from replog.storage.files.atomic import sync_folder, write_durably
from replog.storage.files.fail_stop import Failure
from replog.storage.files.preallocation import NO_SPACE, lacking_room
from replog.storage.lmdb.environment import DATA_FILE
from replog.storage.lmdb.meta_pages import newest_transaction
from replog.storage.lmdb.page_cache import settle
from replog.storage.log.environment import create_log
from replog.storage.log.factory import open_log
from replog.storage.log.interface import Identity as Identity
from replog.storage.log.journal.store import JournaledLogStore
from replog.storage.log.records import (
    FIRST_RELEASE_FORMAT,
    FORMAT_VERSION,
    IDENTITY_KEY,
    decode_identity,
    encode_identity,
    is_of_format_before,
)
from replog.storage.log.space import LogLimits

from .lock import LOCK_FILE as LOCK_FILE
from .lock import DirectoryLock as DirectoryLock
from .lock import holder_of as holder_of
from .migration import SESSIONS_NOTE, is_first_release, migrate

log = Logger(__name__)

IDENTITY_FILE: Final = IDENTITY_KEY.decode()
ORIGIN_FILE: Final = "origin"
REJOIN_FILE: Final = "rejoin"
FOUNDING_FILE: Final = "founding"
LOG_FOLDER: Final = "log"
_GET_INODE_GENERATION: Final = 0x80087601  # FS_IOC_GETVERSION of <linux/fs.h>
STATE_FOLDER: Final = "state"

_WRONG_PLACE: Final = (
    *(errno.EEXIST, errno.ENOTDIR, errno.ENOENT, errno.ENAMETOOLONG, errno.ELOOP),
    *(errno.EACCES, errno.EPERM, errno.EROFS, errno.EINVAL, errno.EILSEQ),
)
"""What the system says of a path that no folder can be made at, by this user; the disk is as it should be."""

_NO_ROOM = "its disk has no room. Make some, then do the same again."
_HALF_RESTORED = "a state was being restored here, and that was interrupted: give the command that restored it again."
_REPLACE = 'keep the directory for inspection and see "replace a dead node" in docs/OPERATING.md'


def format_directory(path: Path, *, node: NodeId, cluster: bytes, membership: Membership) -> Identity:
    """Format ``path`` for ``node`` of ``cluster``; returns the identity with a new incarnation.

    Parameters
    ----------
    path: made if absent; must be empty.
    cluster: 16 bytes, the same on all members.
    membership: the members the cluster is founded with.

    Raises
    ------
    Refused: the directory is not empty, or there is no room for it; nothing is left of it then.
    StorageError: it can't be written.
    """
    with formatting(path):
        make_empty_folder(path)
        try:
            return give_identity(path, node=node, cluster=cluster, membership=membership)
        except (OSError, ReplogError):  # the same command may be given again
            shutil.rmtree(path / LOG_FOLDER, ignore_errors=True)
            for file in (*path.glob(f"{ORIGIN_FILE}*"), *path.glob(f"{IDENTITY_FILE}*")):
                file.unlink(missing_ok=True)
            raise


def make_empty_folder(path: Path) -> None:
    """Make ``path``, readable by its owner only. Raises ``Refused`` if something is in it, and ``OSError``."""
    make_folder(path)
    _refuse_contents(path)
    path.chmod(0o700)


def give_identity(path: Path, *, node: NodeId, cluster: bytes, membership: Membership) -> Identity:
    """Make an empty log in the folder ``path``, and then the file that says whose it is: a node may start from it.

    Raises ``StorageError`` and ``OSError``.
    """
    identity = Identity(cluster, node, secrets.token_bytes(16), membership)
    (path / LOG_FOLDER).mkdir(mode=0o700)
    create_log(path / LOG_FOLDER, identity)
    sync_folder(path / LOG_FOLDER)  # LMDB syncs what is in its file, not the file's name
    write_origin(path)
    write_durably(path / IDENTITY_FILE, encode_identity(identity))
    return identity


@contextmanager
def formatting(path: Path) -> Iterator[None]:
    """What the system says while ``path`` is formatted becomes an error that names it."""
    try:
        yield
    except OSError as error:
        if error.errno in _WRONG_PLACE:
            place = path if error.filename is None else os.fsdecode(error.filename)
            raise Refused(
                f"{path} can't be formatted: {place}: {error.strerror}; name a folder that can be made and written."
            ) from None
        if error.errno in NO_SPACE:
            raise Refused(f"{path} can't be formatted: {_NO_ROOM}") from None
        raise lacking(f"{path} can't be formatted", error) or StorageError(
            f"{path} can't be formatted: {error}; check the disk."
        ) from error
    except StorageFull:  # of the state that is brought in, which goes on by itself only in a node
        raise Refused(f"{path} can't be formatted: {_NO_ROOM}") from None


def open_directory(path: Path) -> DataDirectory:
    """Take the lock of a formatted directory.

    Raises
    ------
    Refused: absent, not formatted, used by another process, or about to become another node's.
    StorageError: it can't be read, or made durable, or who it belongs to is damaged; the message names the file.
    """
    try:
        refuse_unformatted(path)
        _refuse_unfinished(path)
        read_identity(path)  # a directory of another format is refused before anything in it is touched
        lock = DirectoryLock(path)
        try:
            settle(path / IDENTITY_FILE)
            identity = read_identity(path)
        except BaseException:
            lock.release()
            raise
    except OSError as error:
        raise lacking_room(f"{path} can't be opened", error) or StorageError(
            f"{path} can't be opened: {error}; check its owner, its permissions and the room on its disk."
        ) from error
    return DataDirectory(path, identity, lock)


class DataDirectory:
    """A locked data directory; the lock lasts until ``close`` or the end of the process."""

    def __init__(self, path: Path, identity: Identity | None, lock: DirectoryLock) -> None:
        self.path = path
        self._lock = lock
        self._identity = identity
        self._failure: Failure | None = None
        """Of the log, once it is open."""

    @property
    def log_path(self) -> Path:
        """Folder of the log."""
        return self.path / LOG_FOLDER

    @property
    def state_path(self) -> Path:
        """Folder of the state."""
        return self.path / STATE_FOLDER

    def open_log(self, limits: LogLimits | None = None) -> JournaledLogStore:
        """Check the log's structure and open it. Migrate a directory of the first release before that.

        Raises
        ------
        Refused: the directory is a copy, which may have forgotten what the node promised since (P9).
        StorageError: it is absent, truncated, damaged in its structure, or belongs to another node; the message names
            the file and the next step. Damaged *records* are no error here: ``recover`` reports them.
        """
        try:
            set_back = _refuse_copy(self.path)
        except OSError as error:
            lack = lacking(f"{self.path} can't be read", error)
            raise lack or StorageError(f"{self.path} can't be read: {error}; check its owner and the disk.") from error
        migration = migrate(self.path, self.log_path, self.state_path) if is_first_release(self.path) else None
        store = open_log(self.log_path, self._identity, limits, on_begun=self._renew_origin)
        try:
            store.log.distrust_if(set_back)
            _raise_format(self.path, store.identity)
            if not set_back:
                self._failure = store.log.failure
        except BaseException:
            store.close()
            raise
        if migration is not None:
            log.warning(
                "directory_migrated",
                node=node_name(store.identity.node),
                directory=str(self.path),
                from_format=FIRST_RELEASE_FORMAT,
                to_format=FORMAT_VERSION,
                applied_through=migration.applied_through,
                last_slot=migration.last_slot,
                sessions=SESSIONS_NOTE,
            )
        return store

    def close(self) -> None:
        """Let another process use the directory. Close the stores first."""
        with suppress(StorageError):  # where a write has failed, nobody knows how far the log has come
            if self._failure is not None:
                self._failure.refuse()
                self._renew_origin()
        self._lock.release()

    def _renew_origin(self) -> None:
        """A life has begun, or has ended: what was copied before is older. A disk without room is no reason not to.

        Of a log that was set back it goes on to say how far that had come.
        """
        if self._failure is not None:
            with suppress(OSError):
                write_origin(self.path)


def read_identity(path: Path) -> Identity | None:
    """Who the identity file says the directory belongs to, or None if that file is damaged: the log has a second copy.

    Raises ``StorageError`` if it has another format.
    """
    try:
        return decode_identity((path / IDENTITY_FILE).read_bytes())
    except Damaged:
        return None
    except StorageError as error:
        raise StorageError(f"{path / IDENTITY_FILE}: {error}.") from error


def make_folder(path: Path) -> None:
    """Make ``path`` and what lacks above it, each name durable before anything is in the folder. Raises ``OSError``."""
    absent = [folder for folder in (path, *path.parents) if not folder.exists()]
    path.mkdir(mode=0o700, parents=True, exist_ok=True)
    for folder in absent or [path]:
        sync_folder(folder.parent)


def _refuse_contents(path: Path) -> None:
    if (path / IDENTITY_FILE).exists():
        identity = read_identity(path)
        owner = f"node {node_name(identity.node)} of cluster {identity.cluster.hex()}" if identity else "a node"
        raise Refused(
            f"{path} is already formatted for {owner}; start it with `replog serve`. "
            "If that node is to be replaced, give the new one an empty directory."
        )
    names = sorted(os.listdir(path))
    if FOUNDING_FILE in names:
        raise Refused(f"{path}: {_HALF_RESTORED}")
    if LOG_FOLDER in names:
        raise Refused(
            f"{path} has a log and no {IDENTITY_FILE}: formatting was interrupted, or that file is lost. If the node "
            "never ran, remove the directory and format it again; otherwise "
            'see "replace a dead node" in docs/OPERATING.md.'
        )
    if names:
        raise Refused(f"{path} is not empty (it has {', '.join(names[:3])}); name an empty or absent directory.")


def write_origin(path: Path) -> None:
    """Say which file the log is, how far it had come, and which file says so; all durable by now. Raises ``OSError``.

    A copy has another log. Who copies an older state over the files of a directory leaves them the same files; but an
    older log has not come so far, and older words about it name another file than they are in: that is made anew with
    each start and each clean stop.
    """
    log_path = path / LOG_FOLDER / DATA_FILE
    told = _inode_of(log_path) + b"after transaction %d\n" % _transaction_of(log_path)
    write_durably(path / ORIGIN_FILE, lambda descriptor: told + b"told by " + _inode(descriptor))


def _transaction_of(log_path: Path) -> int:
    """The log's last one; 0 where its root pages can't be read: opening it says why."""
    with log_path.open("rb") as file:
        try:
            return newest_transaction(
                lambda offset, size: os.pread(file.fileno(), size, offset), os.fstat(file.fileno()).st_size
            )
        except Damaged:
            return 0


def _inode_of(path: Path) -> bytes:
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        return _inode(descriptor)
    finally:
        os.close(descriptor)


def _inode(descriptor: int) -> bytes:
    """A file's inode and its generation: they stay when a directory is renamed or its disk mounted elsewhere.

    A copy has another inode, or, if the original was deleted first, perhaps the same one in another generation. File
    systems that know no generations (tmpfs) leave it at 0.
    """
    try:
        (generation,) = struct.unpack_from("=I", fcntl.ioctl(descriptor, _GET_INODE_GENERATION, bytes(8)))
    except OSError:
        generation = 0
    return b"inode %d generation %d\n" % (os.fstat(descriptor).st_ino, generation)


def _refuse_copy(path: Path) -> str:
    """An absent origin is taken for the word of a person that this copy is the only one.

    Returns why the log can't be trusted, if it is an older one: that is said again until the log itself has it.
    """
    origin_path = path / ORIGIN_FILE
    if not (path / LOG_FOLDER / DATA_FILE).is_file():
        return ""  # opening the log says so
    settle(origin_path)
    try:
        compare_origin(path)
    except FileNotFoundError:
        return ""
    told = (path / ORIGIN_FILE).read_bytes().partition(b"after transaction ")[2].split(b"\n")[0]
    if told.isdigit() and 0 < _transaction_of(path / LOG_FOLDER / DATA_FILE) < int(told):
        return f"the log was set back: an older copy was written over it, which had come to transaction {int(told)}"
    return ""


def compare_origin(path: Path) -> None:
    """Raises ``Refused`` if the directory is not as its node left it; ``FileNotFoundError``: nothing is said of it."""
    origin_path = path / ORIGIN_FILE
    log_path = path / LOG_FOLDER / DATA_FILE
    told, _, teller = origin_path.read_bytes().partition(b"told by ")
    log_inode = told.partition(b"after transaction ")[0]
    if log_inode == _inode_of(log_path) and teller and teller != _inode_of(origin_path):
        raise Refused(
            f"an older copy of {path} was written over it, as {origin_path} shows: it may have "
            "forgotten what the node promised and acknowledged since. If the newer files are anywhere, put them back; "
            "else `replog rejoin` brings the node back with its state, while a quorum of the others runs."
        )
    if log_inode != _inode_of(log_path):
        raise Refused(
            f"{path / LOG_FOLDER / DATA_FILE} is not the file that was formatted: {path} is a copy, or was restored "
            "from a backup. A copy may have forgotten what the node promised since it was made, so it must not take "
            f"the node's place. If the node has not run since, and the original is gone, delete {origin_path} and "
            f"start again, and never use the original any more; otherwise {_REPLACE}."
        )


def _raise_format(path: Path, identity: Identity) -> None:
    """The log is of this format, and then the file that says so follows it (J19). Raises ``StorageError``."""
    try:
        if is_of_format_before((path / IDENTITY_FILE).read_bytes()):
            write_durably(path / IDENTITY_FILE, encode_identity(identity))
    except OSError as error:
        lack = lacking_room(f"{path / IDENTITY_FILE} can't be written", error)
        raise lack or StorageError(f"{path / IDENTITY_FILE} can't be written: {error}; check the disk.") from error


def refuse_unformatted(path: Path) -> None:
    """Raise ``Refused`` unless ``path`` was formatted; the message tells an empty folder from a foreign or half one."""
    if not (path / IDENTITY_FILE).exists():
        refusal = Refused(_unformatted(path))
        raise refusal if path.exists() and (not path.is_dir() or os.listdir(path)) else refusal.passing()


def refuse_unstartable(path: Path) -> None:
    """Raise ``Refused`` where a node would, by what the directory says of itself; nothing is written."""
    refuse_unformatted(path)
    _refuse_unfinished(path)
    with suppress(FileNotFoundError):
        compare_origin(path)


def _refuse_unfinished(path: Path) -> None:
    if (path / FOUNDING_FILE).exists():
        raise Refused(f"{path}: {_HALF_RESTORED}")
    if (path / REJOIN_FILE).exists():
        command = shlex.join(["replog", "rejoin", str(path)])
        raise Refused(f"{path} is becoming another node's, and that was interrupted: run `{command}` again.")


def _unformatted(path: Path) -> str:
    if path.exists() and not path.is_dir():
        return f"{path} is no directory; name the one that `replog init` formatted."
    if not path.exists() or not os.listdir(path):
        return (
            f"{path} is not formatted; run `{shlex.join(['replog', 'init', str(path)])}` once, then start the node. "
            "If it has run before, never do that: is its disk mounted?"
        )
    if (path / FOUNDING_FILE).exists():
        return f"{path}: {_HALF_RESTORED}"
    if (path / LOG_FOLDER).exists():
        return (
            f"{path / IDENTITY_FILE} is missing. If formatting was interrupted, delete the directory and run "
            f"`replog init` again; if this node has run before, {_REPLACE}."
        )
    return f"{path} is not a data directory of replog (it has no {IDENTITY_FILE} file); name another, or an empty one."
