"""A data directory that begins with a state: that of a backup, or of what is left of a cluster.

It founds a cluster of its own, whose log begins behind that state. The steps, each durable before the next: a note says
that a state is being brought in, then the state, then log, origin and identity as for any new node, then the note goes.
No node starts beside the note, so whoever is interrupted runs the same again, from the beginning.

A state without the log that led to it is safe to begin from if all that could have a vote begin so: nobody has promised
or accepted anything in a cluster that is new. So each founder needs the same state; ``found_cluster`` binds the
cluster's id to it.

Never: let a node of the cluster that the state comes from be taken for one of this.
"""

from __future__ import annotations

import fcntl
import hashlib
import os
import secrets
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from replog.errors import Refused
from replog.paxos.ballot import NodeId
from replog.paxos.membership import Membership
from replog.storage.files.atomic import sync_folder
from replog.storage.log.interface import Identity

from .layout import (
    FOUNDING_FILE,
    IDENTITY_FILE,
    LOG_FOLDER,
    ORIGIN_FILE,
    STATE_FOLDER,
    formatting,
    give_identity,
    make_empty_folder,
    make_folder,
)

_HALF: Final = 8
"""Of a cluster's id is random, the other half its proof."""


def found_cluster(
    path: Path, *, node: NodeId, membership: Membership, cluster: bytes, bring_in: Callable[[Path], bytes]
) -> Identity:
    """Format ``path`` for a founder of a new cluster that begins with a state. Returns whose it is.

    Parameters
    ----------
    path: made if absent; must be empty, or left behind by an interrupted call.
    membership: all founders.
    cluster: its id, as the first founder's call has returned it; empty: this is the first.
    bring_in: puts the state into the folder that it is given, durably; returns what must be the same for every founder.

    Raises
    ------
    Refused: the directory is not empty, or another call is filling it; or this state, or these founders, are not what
        ``cluster`` began with.
    StorageError: it can't be written.
    """
    with formatting(path), _filling(path):
        content = bring_in(path / STATE_FOLDER)
        own = _cluster_id(cluster[:_HALF] or secrets.token_bytes(_HALF), content, membership)
        if cluster and own != cluster:
            raise Refused(
                f"cluster {cluster.hex()} was not founded with this: its founders need the same backup, the same point "
                "in time and the same members. Compare with the command that was run for the first one."
            )
        return give_identity(path, node=node, cluster=own, membership=membership)


@contextmanager
def _filling(path: Path) -> Iterator[None]:
    """An empty folder, whose note goes when the block is done; a block that fails leaves nothing in it."""
    make_folder(path)
    with _held(path):
        _clear(path)
        make_empty_folder(path)
        (path / FOUNDING_FILE).touch(mode=0o600)
        sync_folder(path)
        try:
            yield
        except BaseException:
            with suppress(OSError):
                _clear(path)
            raise
        (path / FOUNDING_FILE).unlink()
        sync_folder(path)


@contextmanager
def _held(path: Path) -> Iterator[None]:
    """Two that fill one folder would take each other's half state for their own."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise Refused(f"another process is bringing a state into {path}: wait for it, or name another.") from None
        yield
    finally:
        os.close(descriptor)


def _cluster_id(chance: bytes, content: bytes, membership: Membership) -> bytes:
    told = repr((content, membership.voters)).encode()
    return chance + hashlib.blake2b(told, key=chance, digest_size=16 - len(chance)).digest()


def _clear(path: Path) -> None:
    """Take away what an interrupted founding left; nothing else. Raises ``OSError``."""
    if not (path / FOUNDING_FILE).exists():
        return
    for folder in (LOG_FOLDER, STATE_FOLDER):
        shutil.rmtree(path / folder, ignore_errors=True)
    for name in (ORIGIN_FILE, IDENTITY_FILE):
        for file in path.glob(f"{name}*"):  # and what a write that was interrupted left beside it
            file.unlink()
    sync_folder(path)
    (path / FOUNDING_FILE).unlink()
    sync_folder(path)
