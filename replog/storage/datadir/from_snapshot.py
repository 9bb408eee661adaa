"""Create the data directory of a new cluster from an existing state, for a restore or for disaster recovery.

The new cluster's log starts after the last slot of that state. Each step is durable before the next begins:

1. Create the ``founding`` marker file. A node refuses to start while it exists.
2. Load the state.
3. Create the log and the ``origin`` and ``identity`` files, as for any new node.
4. Remove the marker.

After an interruption, the operator runs the same command again and it starts over.

Starting from a state without its log is safe if every voter starts from the same state, because no node of a new
cluster has promised or accepted anything. ``found_cluster`` enforces this by deriving the cluster id from the state.
The new id also keeps the nodes of the original cluster out.
"""

import hashlib
import os
import secrets
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from replog.errors import Refused
from replog.paxos.ballot import NodeId
from replog.paxos.membership import Membership
from replog.process.operating_system import lock_file
from replog.storage.files.atomic import fsync_directory
from replog.storage.log.interface import Identity
from replog.storage.state.environment import remove_directory
from replog.support.file_status import exists

from .layout import (
    FOUNDING_FILE,
    IDENTITY_FILE,
    LOG_FOLDER,
    ORIGIN_FILE,
    STATE_FOLDER,
    create_log_and_identity,
    formatting,
    make_empty_folder,
    make_folder,
    remove_files,
)
from .members_file import MEMBERS_FILE, write_members_file

_HALF: Final = 8
"""The length of each half of a cluster id: 8 random bytes, then a keyed hash of the initial state and voters."""


def found_cluster(
    path: Path,
    *,
    node: NodeId,
    membership: Membership,
    cluster: bytes,
    bring_in: Callable[[Path], bytes],
    progress_file: str = "",
    addresses: Mapping[NodeId, str] = {},
) -> Identity:
    """Format ``path`` for an initial member of a new cluster that starts from an existing state.

    Args:
        path: The directory. It must be absent, empty, or left over from an interrupted call.
        membership: All initial members.
        cluster: The cluster id that the call for the first member returned; empty for the first member.
        bring_in: Durably writes the state into the given directory. Returns a fingerprint of the state, which must be
            equal for all members.
        progress_file: The name of a file that ``bring_in`` keeps in the directory between calls. Success deletes it.
        addresses: The members' addresses, if the node should start without a ``members`` setting.

    Returns:
        The identity of the new node.

    Raises:
        Refused: The directory is not empty, another process is restoring into it, or the state or the members differ
            from those that ``cluster`` was created with.
        StorageError: The directory cannot be written.
    """
    with formatting(path), _restoring(path, progress_file):
        content = bring_in(path / STATE_FOLDER)
        own = _cluster_id(cluster[:_HALF] or secrets.token_bytes(_HALF), content, membership)
        if cluster and own != cluster:
            raise Refused(
                f"this restore does not match the one that created cluster {cluster.hex()}: all its initial members "
                "need the same backup, the same point in time and the same members. Compare with the command run for "
                "the first node."
            )
        if addresses:
            write_members_file(path, addresses)
        return create_log_and_identity(path, node=node, cluster=own, membership=membership)


@contextmanager
def _restoring(path: Path, progress_file: str) -> Iterator[None]:
    """Provide an empty directory for a restore, with a marker file that blocks node startup during the block.

    If the block fails, the directory is emptied again, except for ``progress_file``.
    """
    make_folder(path)
    with _locked(path):
        _clear(path)
        make_empty_folder(path, is_restoring=True, ignored=progress_file)
        (path / FOUNDING_FILE).touch(mode=0o600)
        fsync_directory(path)
        try:
            yield
        except BaseException:
            with suppress(OSError):
                _clear(path)
            raise
        if progress_file:
            (path / progress_file).unlink(missing_ok=True)
        (path / FOUNDING_FILE).unlink()
        fsync_directory(path)


@contextmanager
def _locked(path: Path) -> Iterator[None]:
    """Lock the directory, so that two concurrent restores cannot mix their partial states."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        if not lock_file(descriptor, path):
            raise Refused(f"another process is restoring into {path}, or a node runs there; use another directory.")
        yield
    finally:
        os.close(descriptor)


def _cluster_id(salt: bytes, content: bytes, membership: Membership) -> bytes:
    encoded = repr((content, membership.voters)).encode()
    return salt + hashlib.blake2b(encoded, key=salt, digest_size=16 - len(salt)).digest()


def _clear(path: Path) -> None:
    """Remove the files of an interrupted restore, and nothing else. Raises ``OSError``."""
    if not exists(path / FOUNDING_FILE):
        return
    for folder in (LOG_FOLDER, STATE_FOLDER):
        remove_directory(path / folder)
    remove_files(path, ORIGIN_FILE, IDENTITY_FILE, MEMBERS_FILE)
    fsync_directory(path)
    (path / FOUNDING_FILE).unlink()
    fsync_directory(path)
