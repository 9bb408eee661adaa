"""Temporary resource exhaustion is distinguished from a disk failure.

These tests start processes. The others are in ``tests/unit/process/test_resources.py``.
"""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from replog.errors import ReplogError
from replog.paxos.ballot import NodeId
from replog.storage.datadir.layout import format_directory, open_directory
from replog.storage.state.lmdb_store import LmdbStateStore
from tests.unit.process.test_resources import MEMBERSHIP, checked_message


def test_the_memory_probe_touches_no_memory_and_respects_the_data_limit() -> None:
    """The debug allocator of ``-X dev`` fills whatever it allocates, which shows as page faults."""
    program = """
import resource
from replog.process.resource_limits import has_memory
before = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
print(has_memory(2**30), resource.getrusage(resource.RUSAGE_SELF).ru_minflt - before < 100)
resource.setrlimit(resource.RLIMIT_DATA, (2**29, 2**29))
print(has_memory(2**30))
"""
    done = subprocess.run([sys.executable, "-X", "dev", "-c", program], capture_output=True, text=True, check=True)
    assert done.stdout.split() == ["True", "True", "False"]


@pytest.mark.slow
def test_a_pid_collision_across_containers_is_not_reported_as_corruption(tmp_path: Path) -> None:
    """A reader with the same PID in another container causes ``Lacking``, not a corruption error.

    LMDB marks each reader with a file lock at the offset of its PID, and each container numbers its PIDs from 1.
    """
    path = tmp_path / "data"
    format_directory(path, node=NodeId(1), cluster=bytes(16), membership=MEMBERSHIP)
    LmdbStateStore.open(path / "state").close()
    directory = open_directory(path)
    mark = (
        "import fcntl, sys\n"
        "files = [open(name, 'r+b') for name in sys.argv[2:]]\n"
        "for file in files: fcntl.lockf(file, fcntl.LOCK_EX, 1, int(sys.argv[1]))\n"
        "print('reads', flush=True); sys.stdin.read()"
    )
    words = [sys.executable, "-c", mark, str(os.getpid()), path / "log" / "lock.mdb", path / "state" / "lock.mdb"]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as other:
        assert other.stdout is not None
        assert other.stdout.readline() == b"reads\n"
        for opened in (directory.open_log, lambda: LmdbStateStore.open(path / "state")):
            with pytest.raises(ReplogError) as raised:
                opened()
            assert "docker exec" in checked_message(raised.value)
        other.communicate()
    directory.open_log().close()
    LmdbStateStore.open(path / "state").close()
    directory.close()
