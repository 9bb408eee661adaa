"""What the file system under a data directory guarantees, and which entries it creates by itself."""

import os
import sys
from pathlib import Path
from typing import Final

from replog.process.mounts import file_system_of

VOLUME_ENTRIES: Final = frozenset(
    {"lost+found", ".snapshot", ".snapshots", ".zfs", ".DS_Store", ".fseventsd", ".Spotlight-V100", ".Trashes"}
)
"""Names that file systems and desktops put at the root of a fresh volume. They do not make a directory non-empty."""

_SUPPORTED: Final = frozenset({"ext4", "ext3", "xfs"})
_COPY_ON_WRITE: Final = frozenset({"btrfs", "zfs", "bcachefs"})
_DRAWBACKS: Final = {
    **dict.fromkeys(("tmpfs", "ramfs"), "which loses all data at a reboot, including acknowledged commands"),
    **dict.fromkeys(
        _COPY_ON_WRITE, "which cannot reserve space, so a full disk may stop the node until space is freed"
    ),
    "overlay": "a container's own layer, which is deleted with the container",
}
_REMOTE: Final = ("nfs", "cifs", "smb", "9p", "ceph", "fuse", "virtiofs", "vboxsf", "lustre", "afs")


def entries_of(path: Path) -> list[str]:
    """Return the sorted names in a directory, omitting entries such as ``lost+found``. Raises ``OSError``."""
    return sorted(set(os.listdir(path)) - VOLUME_ENTRIES)


def is_copy_on_write(path: Path) -> bool:
    """Return whether overwriting a file in ``path`` needs free space, so that preallocation guarantees nothing."""
    return sys.platform == "darwin" or file_system_of(path) in _COPY_ON_WRITE


def usable_bytes(spare_bytes: int, disk_bytes: int) -> int:
    """Return how much of a file's free pages is usable on a copy-on-write file system with ``disk_bytes`` free.

    Reusing a page takes a new block first and frees the old one later, so some free disk space is still needed.
    """
    return min(spare_bytes, 4 * disk_bytes)


def file_system_warning(path: Path) -> str:
    """Return why the file system of the data directory ``path`` is not supported; empty if it is, or is unknown."""
    kind = file_system_of(path)
    if not kind or kind in _SUPPORTED:
        return ""
    if kind.startswith(_REMOTE):
        reason = "where fsync, locks and memory maps may not work as LMDB needs, which can corrupt the data"
    else:
        reason = _DRAWBACKS.get(kind, "with which replog is not tested")
    return f"{path} is on {kind}, {reason}; use ext4 or XFS in production"
