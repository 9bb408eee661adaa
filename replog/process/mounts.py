"""Read the mount table of Linux. See proc(5) for the format of ``/proc/self/mountinfo``."""

import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple


class Mount(NamedTuple):
    """One mount: the directory ``root`` of a file system of the type ``kind``, visible at ``point``."""

    root: str
    point: str
    kind: str
    options: list[str]


def mounts(proc: Path) -> Iterator[Mount]:
    """Yield the mounts of the process whose procfs directory is ``proc``. Raises ``OSError`` or ``ValueError``."""
    for line in (proc / "mountinfo").read_bytes().splitlines():
        mount, _, source = os.fsdecode(line).partition(" - ")
        kind, *_, options = source.split(" ")
        root, point = mount.split(" ")[3:5]
        yield Mount(_unescape(root), _unescape(point), kind, options.split(","))


def file_system_of(path: Path, proc: Path = Path("/proc/self")) -> str:
    """Return the type of the file system that holds ``path``, such as ``ext4``, or "" if it is unknown."""
    try:
        real_path = Path(os.path.realpath(path))
        above = [mount for mount in mounts(proc) if real_path.is_relative_to(mount.point)]
        # Of several mounts at one point, the last hides the others.
        return max(reversed(above), key=lambda mount: len(mount.point)).kind
    except OSError, ValueError:  # ``max`` raises the latter if no mount is above the path
        return ""


def _unescape(field: str) -> str:
    """Decode the octal escapes that mountinfo uses for whitespace and backslashes."""
    return re.sub(r"\\([0-7]{3})", lambda match: chr(int(match[1], 8)), field)
