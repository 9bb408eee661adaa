"""With which batch the cluster began whose a directory is, for a node whose log and state do not say it (yet).

One that joins has neither, and one whose state was removed may have a log that begins later. It would hear a node of
another cluster with the same name (``paxos.cluster_identity``), and learn that one's log.

Never: replace what the state says.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from replog.errors import Damaged
from replog.storage.files.atomic import write_durably
from replog.storage.log.records import seal, unseal
from replog.storage.state.interface import GENESIS_KEY, StateStore

GENESIS_FILE: Final = GENESIS_KEY.decode()


def noted_genesis(path: Path) -> bytes:
    """What the directory ``path`` says beside its log and state; empty if nothing, or if that can't be read."""
    try:
        return unseal(GENESIS_KEY, (path / GENESIS_FILE).read_bytes())
    except (Damaged, OSError):
        return b""


def note_genesis(path: Path, genesis: bytes) -> None:
    """Keep it there, durably, where it is known. Raises ``OSError``."""
    if genesis and genesis != noted_genesis(path):
        write_durably(path / GENESIS_FILE, seal(GENESIS_KEY, genesis))


def recall_genesis(path: Path, state: StateStore) -> None:
    """Let a state that does not say it have what the directory ``path`` says."""
    if state.get_record(GENESIS_KEY) is None and (genesis := noted_genesis(path)):
        state.put_record(GENESIS_KEY, genesis)
