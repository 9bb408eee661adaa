"""Reads a node's whole state from its directory, on the machine that it runs on.

It is half the work of asking the node for it, and none of that is the node's.

Never: write there.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from shlex import quote
from typing import Final

import anyio

from replog.client import NodeStatus
from replog.client.admin.snapshot_download import NEWER_S, overdue
from replog.errors import Refused
from replog.paxos.ballot import node_name
from replog.storage.datadir.layout import STATE_FOLDER, read_identity, refuse_unformatted
from replog.storage.state.backup_file import BackupWriter
from replog.storage.state.beside import snapshot_beside
from replog.storage.state.snapshot_stream import LmdbStateSnapshot

_PIECE_BYTES: Final = 2**20
_PAUSE_S: Final = 0.1
_REST: Final = 0.6
"""For each second of work, so many seconds are left to the nodes of this machine: they keep four fifths of their speed
on two processors that they fill."""


def owner_of(directory: Path, endpoints: Sequence[str], statuses: Mapping[str, NodeStatus], named: str) -> str:
    """The name of the node that runs on it. Raises ``Refused`` if none of those that answer does, or not who was
    ``named``."""
    refuse_unformatted(directory)
    identity = read_identity(directory)
    if identity is None:
        raise Refused(f"the identity file of {directory} is damaged; replog verify {quote(str(directory))} says more.")
    name = node_name(identity.node)
    if named not in ("", name):
        raise Refused(f"{directory} is {name}'s, not {named}'s; name one of them.")
    for status in statuses.values():
        if (status.node, status.incarnation) == (name, identity.incarnation.hex()):
            return name
    raise Refused(
        f"{directory} belongs to {name} of the cluster {identity.cluster.hex()[:8]}, and no node that answers at "
        f"{', '.join(endpoints)} runs on it."
    )


async def copy_state(directory: Path, writer: BackupWriter, *, at_least: int, progress: Callable[[int], None]) -> bytes:
    """Write the state in a node's directory, once it stands at the slot ``at_least``; returns the snapshot's name.

    Raises
    ------
    Unavailable: that took more than a minute.
    OSError, StorageError, Damaged: the state can't be read, or the backup not be written.
    """
    given_up_s = anyio.current_time() + NEWER_S
    while True:
        with snapshot_beside(directory / STATE_FOLDER) as snapshot:
            if snapshot.applied_through >= at_least:
                await _copy(snapshot, writer, progress)
                return snapshot.name
        if anyio.current_time() > given_up_s:
            raise overdue(str(directory), snapshot.applied_through, at_least)
        await anyio.sleep(_PAUSE_S)


async def _copy(snapshot: LmdbStateSnapshot, writer: BackupWriter, progress: Callable[[int], None]) -> None:
    is_last = False
    while not is_last:
        began_s = anyio.current_time()
        data, is_last = snapshot.read(writer.stream_bytes, _PIECE_BYTES)
        writer.add(data)
        progress(writer.stream_bytes)
        await anyio.sleep(_REST * (anyio.current_time() - began_s))
