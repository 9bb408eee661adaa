"""The limits of this process: what it has of descriptors, memory and file size, and what it lacks for a moment.

A lack is not a failure: nothing is wrong with any disk where the process has no descriptor or no memory left, was
interrupted, or may not read or write a file. Whoever meets one tries again later, or says what to do about it; never to
remove what is stored.

Never: decide what a node does about it.
"""

from __future__ import annotations

import errno
import mmap
import os
import resource
import time
from collections import Counter
from collections.abc import Iterator
from typing import Final

from replog.errors import Lacking

from .cgroup import memory_limit_bytes
from .host import is_process_dedicated

FILES_RESERVE: Final = 64
"""Descriptors for stores, jobs on them, name lookups, log and record, beside those that are open when a node starts."""
ADDRESS_SPACE_MIN: Final = 4 * 2**30
"""Maps of the stores grow in this; below it a node may end over a full map."""
COMMAND_MEMORY_BYTES: Final = 2**30
"""So much a command may take on every node: one that fails for want of memory where there is as much fails everywhere.
"""
MEMORY_PROBE_INTERVAL_S: Final = 60.0
"""A running node probes its memory limits at most this often, however many status requests it gets."""

losses: Final[Counter[str]] = Counter()
"""What this process could not keep or tell, by name; a node's report has it among its counters."""
LOG_LINES_LOST: Final = "log_lines_lost"

_LACKS: Final = frozenset(
    {errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.EACCES, errno.EPERM, errno.EROFS, errno.EINTR, errno.EAGAIN}
)
_REMEDIES: Final = {
    errno.EMFILE: "raise this process's limit of open files (LimitNOFILE, ulimit -n)",
    errno.ENFILE: "the machine has no descriptors left: look at what runs on it (sysctl fs.file-max)",
    errno.ENOMEM: "give the process more memory (LimitAS, MemoryMax, ulimit -v), or the machine",
    errno.EAGAIN: "wait a moment",
    errno.EINTR: "it was interrupted",
    errno.EACCES: "let this user read and write it, and enter the folders above it (chown, chmod)",
    errno.EPERM: "let this user read and write it, and enter the folders above it (chown, chmod)",
    errno.EROFS: "mount that file system for writing (dmesg says why it is no longer, if it was)",
    errno.ENOSPC: "make room on that disk",
    errno.EDQUOT: "make room within the quota of that disk",
    errno.EIO: "look at the disk (dmesg)",
    errno.EEXIST: "name another one: something else is there",
    errno.ENOTDIR: "name a folder; this is none",
    errno.EISDIR: "name a file; this is a folder",
    errno.ELOOP: "name another one: this link leads to itself",
    errno.ENAMETOOLONG: "name it shorter",
    errno.ENOENT: "check the name; if it is the working directory that is gone, change to one that is there",
}
"""What to do where the system says no: each may stand in a sentence."""
_NO_PROCESS: Final = "allow more threads and processes (TasksMax, pids.max, ulimit -u), or end what else uses it"
_TEXTS: Final = {os.strerror(code): code for code in _LACKS} | {"closed/deleted/dropped": errno.ENOMEM}
"""LMDB says the system's errors in the system's words, and without their numbers. What it calls closed while we use it,
it has closed itself, for want of room for a map."""


def lack_of(error: BaseException | None) -> int:
    """What this error says is lacking, as the system numbers it; 0 if it is an error of another kind."""
    match error:
        case OSError():
            return error.errno if error.errno in _LACKS else 0
        case MemoryError():
            return errno.ENOMEM
        case RuntimeError() if "start new thread" in str(error):
            return errno.EAGAIN  # as the system has said it
        case Exception() if type(error).__module__.partition(".")[0] == "lmdb":
            return next((code for text, code in _TEXTS.items() if text in str(error)), 0)
    return 0


def remedy_of(error: BaseException) -> str:
    """What to do about an error of the system; empty if there is nothing to say."""
    code = (error.errno or 0) if isinstance(error, OSError) else lack_of(error)
    if code == errno.EAGAIN and isinstance(error, OSError | RuntimeError) and getattr(error, "filename", None) is None:
        return _NO_PROCESS  # a thread, or a fork: what else is busy is a file's, or said by LMDB
    return _REMEDIES.get(code, "")


def lacking(what: object, error: BaseException) -> Lacking | None:
    """What to raise where ``what`` could not be done for want of something; None if ``error`` is of another kind.

    It may be a node that starts again then, or a command that only looks at a directory.
    """
    if not lack_of(error):
        return None
    return Lacking(f"{what}: {error}. Nothing stored is at fault: {remedy_of(error)}, then start again.")


def take_descriptors(wanted: int) -> int:
    """Return the soft limit of open files, after raising it towards ``wanted`` in a dedicated process.

    The limit of a host program stays as it is: its children inherit it, and ``select`` fails above 1,024.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    goal = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
    if is_process_dedicated() and soft != resource.RLIM_INFINITY and soft < goal:
        try:
            resource.setrlimit(resource.RLIMIT_NOFILE, (goal, hard))
            soft = goal
        except (OSError, ValueError):
            pass  # a sandbox that says no; what there is has to do
    return wanted if soft == resource.RLIM_INFINITY else soft


def descriptors_to_come() -> int:
    """What the limit of open files can be raised to."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    return 2**31 if hard == resource.RLIM_INFINITY else hard


def descriptors_open() -> int:
    """How many this process has open."""
    try:
        return len(os.listdir("/proc/self/fd"))
    except OSError:
        return FILES_RESERVE


def has_memory(size: int) -> bool:
    """Return whether the kernel would grant this process ``size`` more bytes.

    The probe is a private anonymous mapping that is never touched. It counts against ``RLIMIT_AS``, ``RLIMIT_DATA`` and
    the overcommit limit like any allocation, but it bypasses the allocator, which may fill the memory it returns.

    A cgroup limit does not count here. The kernel enforces it by killing the process, so it never explains a
    ``MemoryError``.
    """
    try:
        mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE).close()
    except (OSError, MemoryError):
        return False
    return True


def _probe_memory() -> Iterator[str]:
    """Describe each limit that leaves a command less than ``COMMAND_MEMORY_BYTES``."""
    if not has_memory(COMMAND_MEMORY_BYTES):
        yield (
            f"it can't have the {COMMAND_MEMORY_BYTES:,} bytes of memory that a command may take, and ends over one "
            "that finds too little: lift its limits (LimitAS, LimitDATA, ulimit -v), or give the machine memory or swap"
        )
    limit_bytes = memory_limit_bytes()
    if limit_bytes is not None and limit_bytes <= COMMAND_MEMORY_BYTES:
        yield (
            f"its cgroup memory limit ({limit_bytes:,} bytes) leaves less than the {COMMAND_MEMORY_BYTES:,} bytes that "
            "a command may take, and the kernel kills a node that exceeds it: raise the limit (MemoryMax, docker run "
            "--memory, resources.limits.memory)"
        )


_last_memory_probe: tuple[float, tuple[str, ...]] | None = None
"""The monotonic time and the result of the last probe."""


def _memory_shortages(age_s_max: float) -> tuple[str, ...]:
    """Return the result of the last probe if it is younger than ``age_s_max``. Otherwise probe again."""
    global _last_memory_probe
    now_s = time.monotonic()
    if _last_memory_probe is None or now_s - _last_memory_probe[0] >= age_s_max:
        _last_memory_probe = now_s, tuple(_probe_memory())
    return _last_memory_probe[1]


def small_limits(stored_bytes: int = 0, *, probe_age_s_max: float = 0.0) -> Iterator[str]:
    """Describe the limits of memory and file size that a node is likely to run into.

    Args:
        stored_bytes: The size of the node's log and state.
        probe_age_s_max: Reuse a memory probe that is younger than this.
    """
    address_space, _ = resource.getrlimit(resource.RLIMIT_AS)
    wanted = ADDRESS_SPACE_MIN + 2 * stored_bytes  # a state that is received is mapped beside the one that is there
    if address_space != resource.RLIM_INFINITY and address_space < wanted:
        yield (
            f"its limit of address space ({address_space:,} bytes) is below {wanted:,}: its stores are "
            "mapped into it and grow; lift it (LimitAS, ulimit -v)"
        )
    yield from _memory_shortages(probe_age_s_max)
    file_size, _ = resource.getrlimit(resource.RLIMIT_FSIZE)
    if file_size != resource.RLIM_INFINITY:
        yield (
            f"its files may not grow beyond {file_size:,} bytes, and a log that meets this limit ends the node; lift "
            "it (LimitFSIZE, ulimit -f), and set [log] bytes_max instead"
        )
