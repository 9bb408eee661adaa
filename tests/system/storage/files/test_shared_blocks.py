"""Clones of a data directory on a real XFS. The tests need root and ``mkfs.xfs``."""

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

import replog
from replog.process.operating_system import allocate, free_disk_bytes, shared_ranges
from replog.storage.files.shared_blocks import unshare_blocks
from tests.ports import reserved_ports
from tests.system.processes.ledger_machine import Ledger

pytestmark = pytest.mark.slow

DEADLINE_S = 120.0
BLOCK_BYTES = 4096


@pytest.fixture
def xfs(tmp_path: Path) -> Iterator[Path]:
    image, disk = tmp_path / "image", tmp_path / "disk"
    if not shutil.which("mkfs.xfs"):
        pytest.skip("mkfs.xfs is not installed")
    disk.mkdir()
    subprocess.run(["truncate", "-s", "1G", image], check=True)
    subprocess.run(["mkfs.xfs", "-q", "-m", "reflink=1", image], check=True)
    if subprocess.run(["mount", "-o", "loop", image, disk], check=False).returncode:
        pytest.skip("no XFS can be mounted here")
    yield disk
    subprocess.run(["umount", disk], check=True)
    image.unlink()


def clone(folder: Path) -> None:
    subprocess.run(["cp", "-a", "--reflink=always", folder, folder.with_name("copy")], check=True)


def fill(disk: Path, left_bytes: int) -> None:
    with (disk / "filler").open("wb") as file, suppress(OSError):
        allocate(file.fileno(), 0, free_disk_bytes(disk) - max(left_bytes, 2**20))
        while not left_bytes:
            allocate(file.fileno(), os.fstat(file.fileno()).st_size, BLOCK_BYTES)


def is_shared(path: Path) -> bool:
    with path.open("rb") as file:
        return any(shared_ranges(file.fileno()))


@pytest.fixture
def cloned_file(xfs: Path) -> Path:
    """Return a cloned file with holes, and with more extents than one system call lists."""
    (xfs / "data").mkdir()
    with (xfs / "data/file").open("wb") as file:
        for number in range(600):
            os.pwrite(file.fileno(), os.urandom(BLOCK_BYTES), number * 64 * BLOCK_BYTES)
    clone(xfs / "data")
    return xfs / "data/file"


def test_an_unshared_file_keeps_its_content_and_can_be_overwritten_on_a_full_disk(xfs: Path, cloned_file: Path) -> None:
    assert is_shared(cloned_file)
    assert unshare_blocks(cloned_file.parent, xfs / "absent") == ""
    assert not is_shared(cloned_file)
    assert cloned_file.read_bytes() == (xfs / "copy/file").read_bytes()
    fill(xfs, 0)
    with cloned_file.open("r+b") as file:
        for number in range(600):
            os.pwrite(file.fileno(), bytes(BLOCK_BYTES), number * 64 * BLOCK_BYTES)
        os.fsync(file.fileno())


def test_a_nearly_full_disk_is_not_filled_further(xfs: Path, cloned_file: Path) -> None:
    fill(xfs, 10 * 2**20)
    assert "shares disk blocks" in unshare_blocks(cloned_file.parent)
    assert is_shared(cloned_file)


async def test_a_node_unshares_its_stores_when_it_starts(xfs: Path) -> None:
    data = xfs / "data"
    config = replog.ReplicaConfig(data_dir=data, members={"n1": f"127.0.0.1:{reserved_ports(1)[0]}"})
    replog.format_directory(data, node="n1", members=["n1"], cluster="shop")
    async with replog.open_replica(config, Ledger()) as replica:
        await replica.submit(b"kept", timeout=DEADLINE_S)
    clone(data)
    files = [data / "log/data.mdb", data / "log/journal", data / "state/data.mdb"]
    assert all(map(is_shared, files))
    async with replog.open_replica(config, Ledger()) as replica:
        assert await replica.query(b"kept", timeout=DEADLINE_S) == b"1"
    assert not any(map(is_shared, files))
