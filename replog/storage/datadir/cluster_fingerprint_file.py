"""The ``genesis`` file, which holds the genesis: a fingerprint of the first batch in the cluster's log.

The genesis distinguishes two clusters that have the same name (``paxos.cluster_identity``). It is normally in the log
or the state. But a joining node has neither, and a node whose state was removed may have a compacted log. Without this
file, such a node could connect to the wrong cluster and learn that cluster's log.

A genesis that is recorded in the state always takes precedence over the file.
"""

from pathlib import Path
from typing import Final

from replog.errors import Damaged
from replog.storage.files.atomic import write_durably
from replog.storage.files.file_errors import file_errors
from replog.storage.log.records import seal, unseal
from replog.storage.state.interface import GENESIS_KEY, StateStore

GENESIS_FILE: Final = GENESIS_KEY.decode()


def read_genesis_file(path: Path) -> bytes:
    """Return the genesis (the fingerprint of the cluster's first log batch) stored in a data directory's file.

    Returns ``b""`` if the file is missing or corrupt. Raises ``OSError`` if it cannot be read.
    """
    try:
        return unseal(GENESIS_KEY, (path / GENESIS_FILE).read_bytes())
    except Damaged, FileNotFoundError:
        return b""


def note_genesis(path: Path, genesis: bytes) -> None:
    """Durably write ``genesis``, the fingerprint of the cluster's first log batch, to its file in the data directory.

    Does nothing if ``genesis`` is empty. Raises ``OSError``.
    """
    if genesis and genesis != read_genesis_file(path):
        write_durably(path / GENESIS_FILE, seal(GENESIS_KEY, genesis))


def copy_genesis_to_state(path: Path, state: StateStore) -> None:
    """Copy the fingerprint of the cluster's first log batch from the ``genesis`` file to ``state``.

    Does nothing if ``state`` already has a fingerprint, or if the file is missing or corrupt.
    """
    with file_errors(f"{path / GENESIS_FILE} can't be read"):
        if state.get_record(GENESIS_KEY) is None and (genesis := read_genesis_file(path)):
            state.put_record(GENESIS_KEY, genesis)
