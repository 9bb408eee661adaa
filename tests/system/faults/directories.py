"""Formatted data directories for the fault tests, and the command that runs the workload."""

import os
import sys
import tarfile
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from replog.storage.datadir.layout import ORIGIN_FILE, STATE_FOLDER, format_directory
from replog.storage.log.space import MIB
from replog.storage.state.lmdb_store import LmdbStateStore

from .acknowledged import CLUSTER, MEMBERSHIP, NODE

ROOT = Path(__file__).parents[3]


@pytest.fixture
def quick_path(tmp_path: Path) -> Iterator[Path]:
    """Provide a directory in memory if possible. These tests kill processes and fail calls, but never cut the power.

    An fsync on a busy disk takes tens of milliseconds, and these tests commit tens of thousands of times.
    """
    memory = Path("/dev/shm")
    if not os.access(memory, os.W_OK):
        yield tmp_path
        return
    with tempfile.TemporaryDirectory(prefix="replog-test-", dir=memory) as folder:
        yield Path(folder)


def formatted(path: Path) -> Path:
    """Format a data directory, as before a node's first start."""
    format_directory(path, node=NODE, cluster=CLUSTER, membership=MEMBERSHIP)
    LmdbStateStore.open(path / STATE_FOLDER, map_step_bytes=MIB).close()
    return path


def unpack(archive: Path, folder: Path) -> None:
    """Unpack a directory that an older version wrote."""
    with tarfile.open(archive) as opened:
        opened.extractall(folder, filter="data")


def adopt(path: Path) -> None:
    """Confirm that this copy of a data directory may be used."""
    (path / ORIGIN_FILE).unlink(missing_ok=True)


def workload(directory: Path, slots: int, said: str = "-", words: Sequence[str] = ()) -> list[str]:
    """Return the command that runs the workload. Start it in ``ROOT``."""
    return [sys.executable, "-m", "tests.system.faults.workload", str(directory), said, str(slots), *words]
