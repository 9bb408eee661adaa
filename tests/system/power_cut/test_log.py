"""Acknowledged log writes survive a power failure after any storage call.

The file system takes a crash image after each operation. The images therefore include the moments between two writes of
one commit, and the acknowledged writes are known exactly for each.
"""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from replog.errors import Refused, ReplogError, StorageError
from replog.storage.datadir.layout import ORIGIN_FILE, format_directory, open_directory
from tests.system.faults.acknowledged import CLUSTER, MEMBERSHIP, NODE, Acknowledged, check_log, check_state
from tests.system.faults.directories import adopt
from tests.unit.storage.power_cut import ROOT, PowerCut

pytestmark = [pytest.mark.slow, pytest.mark.power_cut]

MOMENTS_MIN = 20


def work(disk: PowerCut, slots: int, *words: str) -> subprocess.CompletedProcess[str]:
    command = [
        sys.executable,
        "-m",
        "tests.system.faults.workload",
        str(disk.node),
        str(disk.acknowledgements),
        str(slots),
        *words,
    ]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)


def formatted(disk: PowerCut) -> None:
    format_directory(disk.node, node=NODE, cluster=CLUSTER, membership=MEMBERSHIP)


def crash_images(disk: PowerCut, folder: Path) -> Iterator[tuple[Path, Acknowledged]]:
    """Yield the directory of each crash image, with the writes that were acknowledged when it was taken."""
    for number in range(1, disk.command(report=True)["moments"] + 1):
        said = (folder / f"{number}.acknowledged").read_text()
        adopt(folder / str(number) / "node")
        adopt(folder / str(number))
        yield folder / str(number), Acknowledged.read(said)


def test_acknowledged_writes_survive_a_power_cut_at_any_moment(power_cut: PowerCut, quick_path: Path) -> None:
    """Acknowledged acceptances, promises and flushes survive a power cut after any storage call."""
    formatted(power_cut)
    assert work(power_cut, 3).returncode == 0  # preallocates blocks, which takes many small writes on this disk
    power_cut.command(watch="/node", into=str(quick_path), count=240, stride=1)
    done = work(power_cut, 45)
    assert done.returncode == 0, done.stderr
    assert power_cut.command(report=True)["moments"] == 240
    seen = set()
    for directory, said in crash_images(power_cut, quick_path):
        check_log(directory, said)
        check_state(directory, said)
        seen.add(said)
    assert len(seen) >= MOMENTS_MIN
    assert max(said.slot for said in seen) > 10
    assert max(said.state for said in seen) > 5


def test_a_power_cut_during_preallocation_loses_nothing(power_cut: PowerCut, quick_path: Path) -> None:
    """Preallocation writes zeros only beyond the pages in use, so losing those writes loses no data."""
    formatted(power_cut)
    power_cut.command(watch="/node", into=str(quick_path), count=40, stride=2)
    assert work(power_cut, 8).returncode == 0
    found = list(crash_images(power_cut, quick_path))
    for directory, said in found:
        check_log(directory, said)
        check_state(directory, said)
    assert len(found) == 40
    assert len({said for _directory, said in found}) < MOMENTS_MIN  # most images fall between two writes of zeros


def test_a_power_cut_during_init_leaves_a_valid_or_unformatted_directory(power_cut: PowerCut, quick_path: Path) -> None:
    """After a power cut during ``init``, the directory opens with a valid log or is refused as unformatted."""
    power_cut.command(watch="/", into=str(quick_path), count=200, stride=1)
    formatted(power_cut)
    refusals = []
    whole = 0
    for directory, _said in crash_images(power_cut, quick_path):
        try:
            open_directory(directory / "node").close()
        except Refused as error:
            refusals.append(str(error))
            continue
        check_log(directory / "node", Acknowledged())
        whole += 1
    assert len(refusals) >= MOMENTS_MIN // 2
    assert all("replog init" in text for text in refusals)
    assert whole >= 1


def test_a_node_recovers_from_repeated_power_cuts(power_cut: PowerCut) -> None:
    """The workload exits when the power fails. After a restart, it continues from the data that survived."""
    formatted(power_cut)
    for seed in range(5):
        text = _work_until_cut(power_cut, lines=60 + 7 * seed, seed=seed or None)
        power_cut.command(on=True)
        said = Acknowledged.read(text)
        assert said.slot > 0
        check_log(power_cut.node, said)
        check_state(power_cut.node, said)


def _work_until_cut(disk: PowerCut, *, lines: int, seed: int | None) -> str:
    """Wait until the workload has printed ``lines`` lines, cut the power, and return all of its output."""
    command = [sys.executable, "-m", "tests.system.faults.workload", str(disk.node), "-", "100000"]
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as child:
        assert child.stdout is not None
        assert child.stderr is not None
        text = "".join(child.stdout.readline() for _line in range(lines))
        disk.command(cut=seed)
        text += child.stdout.read()
        errors = child.stderr.read()
    # A failed read of a mapped file kills the process with SIGBUS. A failed write raises StorageError.
    assert child.returncode in (StorageError.exit_code, -signal.SIGBUS), errors
    return text


def test_the_harness_detects_a_log_without_fsync(power_cut: PowerCut, quick_path: Path) -> None:
    """The harness detects lost acknowledged acceptances when commits are not synchronous."""
    formatted(power_cut)
    assert work(power_cut, 3).returncode == 0
    power_cut.command(watch="/node", into=str(quick_path), count=60, stride=3)
    done = work(power_cut, 45, "--careless")
    assert done.returncode == 0, done.stderr
    caught = 0
    for directory, said in crash_images(power_cut, quick_path):
        try:
            check_log(directory, said)
        except AssertionError, ReplogError:
            caught += 1
    assert caught >= MOMENTS_MIN


def test_the_harness_keeps_the_inode_number_of_a_file_that_the_kernel_forgets(power_cut: PowerCut) -> None:
    """A node refuses a directory whose inode numbers have changed. The kernel may forget a closed file at any time."""
    formatted(power_cut)
    check_log(power_cut.node, Acknowledged())
    folder = os.open(power_cut.node, os.O_RDONLY)
    try:
        before = os.stat(ORIGIN_FILE, dir_fd=folder).st_ino
        power_cut.command(cut=None)
        with pytest.raises(OSError, match="Input/output error"):  # a failed lookup makes the kernel forget the file
            os.stat(ORIGIN_FILE, dir_fd=folder)
        power_cut.command(on=True)
        assert os.stat(ORIGIN_FILE, dir_fd=folder).st_ino == before
    finally:
        os.close(folder)
    check_log(power_cut.node, Acknowledged())
