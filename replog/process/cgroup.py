"""Reads the memory limit that control groups (cgroups) impose on this process.

A container runtime or systemd may set the limit on the process's own cgroup or on any ancestor, so the effective limit
is the smallest one on the path to the root. Both cgroup v1 and v2 are supported. See cgroups(7) for the format of
``/proc/self/cgroup``.
"""

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path, PurePosixPath
from typing import Final

from .mounts import mounts

_UNLIMITED_BYTES_MIN: Final = 2**62
"""cgroup v1 reports "no limit" as a number close to 2**63. cgroup v2 reports it as ``max``."""


def memory_limit_bytes(proc: Path = Path("/proc/self")) -> int | None:
    """Return the effective cgroup memory limit, or None if there is none or it cannot be read.

    Args:
        proc: The process's directory in procfs.
    """
    limits = []
    with suppress(OSError, ValueError):
        for path in _limit_files(proc):
            with suppress(OSError, ValueError):  # the file is absent, or it contains "max"
                limits.append(int(path.read_bytes()))
    return min((limit for limit in limits if limit < _UNLIMITED_BYTES_MIN), default=None)


def available_memory_bytes(proc: Path = Path("/proc/self")) -> int:
    """Return the host's available memory, or the cgroup's limit if that is less. Return 0 if it cannot be read."""
    with suppress(OSError, ValueError):
        words = (proc.parent / "meminfo").read_bytes().split()
        host_bytes = 1024 * int(words[words.index(b"MemAvailable:") + 1])
        return min(host_bytes, memory_limit_bytes(proc) or host_bytes)
    return 0


def _limit_files(proc: Path) -> Iterator[Path]:
    """Yield the limit file of the process's cgroup and of every ancestor that is visible."""
    for line in (proc / "cgroup").read_bytes().splitlines():
        _, controllers, group = os.fsdecode(line).split(":", 2)
        if not controllers:
            file_system = "cgroup2"
            file_name = "memory.max"
        elif "memory" in controllers.split(","):
            file_system = "cgroup"
            file_name = "memory.limit_in_bytes"
        else:
            continue
        path = PurePosixPath(group)
        for mount in mounts(proc):
            has_limits = mount.kind == file_system and (mount.kind == "cgroup2" or "memory" in mount.options)
            # A container often mounts only its own subtree. A cgroup outside the cgroup namespace starts with "/..".
            if has_limits and path.is_relative_to(mount.root):
                relative = path.relative_to(mount.root)
                if ".." not in relative.parts:
                    yield from (Path(mount.point, level, file_name) for level in (relative, *relative.parents))
