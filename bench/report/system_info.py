"""Describe the hardware and software versions that a benchmark ran on."""

import importlib.metadata
import os
import platform
import subprocess
from pathlib import Path
from typing import Any

import psutil  # type: ignore[import-untyped]  # psutil ships no types

_ROOT = Path(__file__).parent.parent.parent
_LOAD_BEFORE = os.getloadavg()[0]
_PACKAGES = ("replog", "trio", "lmdb", "msgspec", "anyio", "crc32c")


def describe_machine(folder: Path) -> dict[str, Any]:
    """Return the machine's CPU, memory, operating system, file system and initial load average.

    Args:
        folder: The clusters' data directory, whose file system type is reported.
    """
    return {
        "cpu": _cpu_model(),
        "cores": os.cpu_count(),
        "memory_gib": round(psutil.virtual_memory().total / 2**30, 1),
        "kernel": platform.release(),
        "system": _system_name(),
        "file_system": _file_system(folder),
        "load_before": round(_LOAD_BEFORE, 2),
    }


def describe_versions() -> dict[str, str]:
    """Return the versions of Python and the performance-critical packages, and this checkout's commit."""
    versions = {name: _version_of(name) for name in _PACKAGES}
    return {"python": platform.python_version(), **versions, "git_commit": git_commit()}


def _version_of(package: str) -> str:
    """Return a package's version, or ``not installed``. With ``--python``, replog may run without being installed."""
    try:
        return importlib.metadata.version(package)
    except importlib.metadata.PackageNotFoundError:
        return "not installed"


def one_line(machine: dict[str, Any]) -> str:
    """Return a one-line description of the machine for a chart caption."""
    return f"{machine['cores']} cores, {machine['memory_gib']:.0f} GiB, {machine['file_system']}, loopback"


def _cpu_model() -> str:
    for line in Path("/proc/cpuinfo").read_text().splitlines():
        if line.startswith("model name"):
            return line.split(":", 1)[1].strip()
    return platform.machine()


def _system_name() -> str:
    try:
        return platform.freedesktop_os_release()["PRETTY_NAME"]
    except OSError:
        return platform.system()


def _file_system(folder: Path) -> str:
    """Return the type of the file system that holds ``folder``, from the longest matching mount point."""
    path = str(folder.resolve())
    mounts = [line.split() for line in Path("/proc/mounts").read_text().splitlines()]
    above = [words for words in mounts if _is_within(path, mount_point=words[1])]
    return max(above, key=lambda words: len(words[1]))[2] if above else "unknown"


def _is_within(path: str, mount_point: str) -> bool:
    return path == mount_point or path.startswith(mount_point.rstrip("/") + "/")


def git_commit(root: Path = _ROOT) -> str:
    """Return the commit of a checkout, by default this one, marked as dirty if it has changes."""
    command = ["git", "describe", "--always", "--dirty", "--abbrev=12"]
    try:
        done = subprocess.run(command, cwd=root, capture_output=True, text=True, check=False)
    except FileNotFoundError:
        return "unknown"
    return done.stdout.strip() or "unknown"
