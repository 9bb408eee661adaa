"""Formats a data directory for whoever embeds a replica: with names, as ``replog init`` takes them.

Directories that were formatted and have never run: nothing was promised there, so nothing is lost with them.

Never: take one away that may have promised anything.
"""

from __future__ import annotations

import hashlib
import shutil
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from replog.errors import ConfigError, StorageError
from replog.paxos.ballot import BALLOT_ZERO, BEFORE_LOG, NodeId, node_name, parse_node
from replog.paxos.membership import Membership
from replog.storage.files.atomic import sync_folder
from replog.storage.log.read_only import open_pinned_log

from . import layout
from .genesis import GENESIS_FILE
from .layout import IDENTITY_FILE, LOG_FOLDER, ORIGIN_FILE

CLUSTER_BYTES: Final = 16


def format_directory(path: str | Path, *, node: NodeId | str, members: Iterable[NodeId | str], cluster: str) -> None:
    """Format a data directory for one node, once in its life: what ``replog init`` does.

    Do it for each node, on its own machine, with the same ``members`` and ``cluster``. A node whose directory is lost
    must not come back under its old name on a fresh one; ``docs/OPERATING.md``, "replace a dead node", says what to do.

    Parameters
    ----------
    path: made if absent, readable by its owner only; must be empty.
    node: whose directory it is, ``"n1"`` or ``NodeId(1)``.
    members: every voter of the cluster, ``node`` included; the keys of ``ReplicaConfig.members``.
    cluster: the cluster's name, or its 32 hex digits; nodes of another cluster are refused.

    Raises
    ------
    TypeError: ``path`` is none.
    ConfigError: a name is no node's, or ``node`` is not among the members.
    Refused: the directory is not empty, or its disk has no room.
    StorageError: it can't be written.
    """
    if isinstance(members, str | bytes) or not isinstance(members, Iterable):
        raise ConfigError(f"members is {members!r:.100}; give every node's name, like ['n1', 'n2', 'n3'].")
    if not isinstance(cluster, str):
        raise ConfigError(f"cluster is {cluster!r:.100}; give its name as text.")
    own = _node(node)
    voters = sorted({_node(member) for member in members})
    if own not in voters:
        names = ", ".join(map(node_name, voters)) or "(there are none)"
        raise ConfigError(f"node {node_name(own)} is not among the members {names}.")
    membership = Membership(version=1, voters=tuple(voters))
    layout.format_directory(path_of(path, "path"), node=own, cluster=cluster_bytes(cluster), membership=membership)


def path_of(value: str | Path, argument: str) -> Path:
    """What a caller gives as a path. Raises ``TypeError`` if it is none; empty text is a variable that was not set."""
    if not isinstance(value, str | Path) or not str(value) or "\0" in str(value):
        raise TypeError(f"{argument} is a path, as text or a pathlib.Path, not {value!r:.100}")
    return Path(value)


def cluster_bytes(name: str) -> bytes:
    """The cluster's id: 32 hex digits as they are, any other name by its hash.

    Raises ``ConfigError`` if the name is no text that could be typed anywhere else, or blank: two clusters that nobody
    named would take each other for the same.
    """
    if not name.strip():
        raise ConfigError("cluster: the name is empty; choose one, the same for every node of the cluster.")
    if len(name) == 2 * CLUSTER_BYTES and all(digit in "0123456789abcdef" for digit in name.lower()):
        return bytes.fromhex(name)
    try:
        return hashlib.blake2b(name.encode(), digest_size=CLUSTER_BYTES).digest()
    except UnicodeEncodeError:
        raise ConfigError(f"cluster: {name!a} is no valid Unicode; choose a name that can be typed anywhere.") from None


def _node(name: NodeId | str) -> NodeId:
    try:
        return parse_node(str(name))
    except ValueError as error:
        raise ConfigError(str(error)) from None


_MADE = {IDENTITY_FILE, LOG_FOLDER, ORIGIN_FILE, GENESIS_FILE}


def is_unused(path: Path) -> bool:
    """Whether ``path`` has what formatting makes, all of it or a part, and no node has ever run there."""
    names = {entry.name for entry in path.iterdir()} if path.is_dir() else set()
    if LOG_FOLDER not in names or not names <= _MADE:
        return False  # a node that has run left a lock and a state
    try:
        with open_pinned_log(path / LOG_FOLDER) as log:
            promised = log.promise()
            is_empty = log.last_slot() is None and log.chosen_through == BEFORE_LOG
            return is_empty and promised.ballot == BALLOT_ZERO and not promised.distrust
    except StorageError:
        return False


def unmake(path: Path) -> None:
    """Leave an empty folder. Interrupted, it leaves one that ``is_unused`` still. Raises ``OSError``."""
    for name in (IDENTITY_FILE, ORIGIN_FILE, GENESIS_FILE):
        (path / name).unlink(missing_ok=True)
    sync_folder(path)
    shutil.rmtree(path / LOG_FOLDER)
    sync_folder(path)
