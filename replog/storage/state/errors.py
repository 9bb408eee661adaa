"""Error messages for an unreadable state file. Each names the file, the problem and the next step."""

from pathlib import Path
from typing import Final

import lmdb

from replog.errors import Damaged, ReplogError, StorageError
from replog.process.resource_limits import lacking
from replog.storage.files.file_errors import CHECK_FIRST
from replog.storage.lmdb.environment import DATA_FILE, lost_locks

from .row_checksums import TREE_NAMES

_SHOWN_KEY_BYTES: Final = 80
NOT_FROM_LOG: Final = (
    "If the state machine's code was changed in place, or [sessions] was changed before the log recorded it, replaying "
    "the log gives a different state: install another node's state instead (`replog backup install`)"
)
"""The advice for cases in which replaying the log would produce a state that differs from the cluster's."""


class UnknownFormat(StorageError):
    """The state file was written in a format that this release cannot read."""


def rebuild(path: Path) -> str:
    """Return the operator's instructions for rebuilding the corrupt state in the directory ``path``."""
    return (
        f"Stop this node, remove {path} and nothing else (never the log beside it), and restart it: it rebuilds its "
        f"state from its log, or fetches it from the other nodes. {NOT_FROM_LOG}"
    )


def unknown_format(path: Path, error: UnknownFormat) -> StorageError:
    """Return the error for a state in the directory ``path`` that has an unsupported format."""
    return StorageError(
        f"{path / DATA_FILE}: {error}; nothing was changed. Use the release that wrote it, or rebuild the state: "
        f"{rebuild(path)}."
    )


def describe_damaged(tree: int, key: bytes) -> str:
    """Return a message that names a row that fails its checksum."""
    shown = repr(key[:_SHOWN_KEY_BYTES]) + ("..." if len(key) > _SHOWN_KEY_BYTES else "")
    return f"the row {shown} of {TREE_NAMES[tree].decode()} fails its checksum"


class StateFile:
    """The path of a state file, with methods that build error messages about it."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.data_path = path / DATA_FILE

    def unreadable(self, error: BaseException) -> ReplogError:
        """Return the error for a failed read, with the file name and the next step."""
        if isinstance(error, FileNotFoundError):
            return StorageError(
                f"{self.data_path} is gone: it was moved, removed or unmounted while the node ran. Bring it back and "
                f"start the node again; if only {self.path} is lost, just start the node."
            )
        if isinstance(error, lmdb.BadRslotError):
            return lost_locks(self.path)
        lack = lacking(f"{self.data_path} can't be read", error)
        return lack or self.failed("read", error)

    def failed(self, action: str, error: BaseException) -> StorageError:
        """Return the error for a file that could not be "opened" or "read". It may be intact, and the only copy."""
        return StorageError(f"{self.data_path} can't be {action}: {error}; {CHECK_FIRST}. {rebuild(self.path)}.")

    def damaged(self, what: object) -> Damaged:
        """Return the error for a corrupt state file, with the file name and the next step."""
        return Damaged(f"{self.data_path} is corrupt: {what}. {rebuild(self.path)}.")

    def damaged_row(self, tree: int, key: bytes) -> Damaged:
        """Return the error for a row that fails its checksum."""
        return self.damaged(describe_damaged(tree, key))

    def unknown(self, error: UnknownFormat) -> StorageError:
        return unknown_format(self.path, error)
