"""What to say of a state that can't be read: which file it is, what is wrong with it, and what to do next."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from replog.errors import Damaged, ReplogError, StorageError
from replog.process.resources import lacking
from replog.storage.lmdb.environment import DATA_FILE

from .rows import TREE_NAMES

_SHOWN_KEY_BYTES: Final = 80
NOT_FROM_LOG: Final = (
    "If the state machine's code was changed in place, or [sessions] before the log said so, give it another node's "
    "instead (`replog backup install`)"
)
"""Where a replay would make another state than the cluster has."""


class UnknownFormat(StorageError):
    """It was written by another version of this program."""


def rebuild(path: Path) -> str:
    """The next step of whoever finds the state in the folder ``path`` damaged."""
    return (
        f"Stop this node, remove {path} and nothing else (never the log beside it), and start it again: it fills its "
        f"state from its log, or fetches it from the other nodes. {NOT_FROM_LOG}"
    )


def unknown_format(path: Path, error: UnknownFormat) -> StorageError:
    """What to say of a state in the folder ``path`` that another version of this program wrote."""
    return StorageError(
        f"{path / DATA_FILE}: {error}; nothing was changed. Use the release that wrote it, or have it made again: "
        f"{rebuild(path)}."
    )


def describe_damaged(tree: int, key: bytes) -> str:
    """A row that fails its checksum, in words."""
    shown = repr(key[:_SHOWN_KEY_BYTES]) + ("..." if len(key) > _SHOWN_KEY_BYTES else "")
    return f"the row {shown} of {TREE_NAMES[tree].decode()} fails its checksum"


class StateFile:
    """The file of the state in the folder ``path``."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.data_path = path / DATA_FILE

    def unreadable(self, error: BaseException) -> ReplogError:
        """What to raise when reading failed, with the file and the next step."""
        if isinstance(error, FileNotFoundError):
            return StorageError(
                f"{self.data_path} is gone: it was moved, removed or unmounted while the node ran. Bring it back and "
                f"start the node again; where {self.path} alone is lost, just start it."
            )
        lack = lacking(f"{self.data_path} can't be read", error)
        return lack or StorageError(f"{self.data_path} can't be read: {error}. {rebuild(self.path)}.")

    def damaged(self, what: object) -> Damaged:
        """What to raise over damage, with the file and the next step."""
        return Damaged(f"{self.data_path} is damaged: {what}. {rebuild(self.path)}.")

    def damaged_row(self, tree: int, key: bytes) -> Damaged:
        """What to raise over a row that fails its checksum."""
        return self.damaged(describe_damaged(tree, key))

    def unknown(self, error: UnknownFormat) -> StorageError:
        return unknown_format(self.path, error)
