"""The state is intact after a power failure at any storage call of a flush or a snapshot install.

The file system takes the crash images, as in ``test_log``.
"""

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from replog.errors import ReplogError
from replog.storage.files.atomic import fsync_directory
from tests.unit.storage.power_cut import ROOT, PowerCut
from tests.unit.storage.state_writer import Acknowledged, check

pytestmark = [pytest.mark.slow, pytest.mark.power_cut]

CUTS_MIN = 20
OLD, NEW = 4, 30
"""The applied slot of the node's own state, and of the snapshot that replaces it."""


def write(folder: Path, said: Path | str, count: int, *more: str | Path) -> None:
    """Run ``state_writer`` and check that it exits successfully."""
    words = map(str, (folder, said, count, *more))
    command = [sys.executable, "-m", "tests.unit.storage.state_writer", *words]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr


def crash_images(disk: PowerCut, folder: Path) -> Iterator[tuple[Path, Acknowledged]]:
    """Yield the state directory of each crash image, with the writes that were acknowledged when it was taken."""
    for number in range(1, disk.command(report=True)["moments"] + 1):
        said = (folder / f"{number}.acknowledged").read_text()
        yield folder / str(number) / "state", Acknowledged.read(said)


@pytest.fixture
def node(power_cut: PowerCut) -> Path:
    """Provide a data directory whose state is durable through slot ``OLD``."""
    power_cut.node.mkdir()
    fsync_directory(power_cut.mount)
    write(power_cut.node / "state", "-", OLD)
    return power_cut.node


@pytest.fixture
def source(quick_path: Path) -> Path:
    """The state of another node, at slot ``NEW``."""
    write(quick_path / "source", "-", NEW)
    return quick_path / "source"


def test_state_and_position_agree_after_a_power_cut_at_any_moment(
    power_cut: PowerCut, node: Path, quick_path: Path
) -> None:
    """Every crash image has all acknowledged flushes, and its rows and records match its position."""
    power_cut.command(watch="/node", into=str(quick_path), count=160, stride=2)
    write(node / "state", power_cut.acknowledgements, 40)
    seen = set()
    for state, said in crash_images(power_cut, quick_path):
        check(state, said)
        seen.add(said)
    assert len(seen) >= CUTS_MIN


def test_a_snapshot_install_is_atomic_across_a_power_cut(
    power_cut: PowerCut, node: Path, source: Path, quick_path: Path
) -> None:
    """No crash image mixes the two states. Once the install has returned, every image has the new state."""
    power_cut.command(watch="/node", into=str(quick_path), count=400, stride=1)
    write(node / "state", power_cut.acknowledgements, 3, source)
    found: dict[bool, list[int]] = {False: [], True: []}
    for state, said in crash_images(power_cut, quick_path):
        found[bool(said.installed)].append(check(state, said))
    assert len(found[False]) >= CUTS_MIN
    assert set(found[False]) == {OLD, NEW}
    assert found[False] == sorted(found[False])
    assert len(found[True]) > 3
    assert min(found[True]) >= NEW


@pytest.mark.parametrize("seed", [None, 1])
def test_an_installed_state_survives_a_power_cut_right_after_it(
    power_cut: PowerCut, node: Path, source: Path, seed: int | None
) -> None:
    """The state must be durable when the install returns, because the node then deletes the log below it."""
    write(node / "state", power_cut.acknowledgements, 0, source)
    said = Acknowledged.read(power_cut.acknowledgements.read_text())
    assert said.installed == NEW
    power_cut.command(cut=seed)
    power_cut.command(on=True)
    assert check(node / "state", said) == NEW


def test_the_harness_detects_a_state_store_without_fsync(power_cut: PowerCut, node: Path, source: Path) -> None:
    """The harness detects a lost or corrupt state when fsync is disabled."""
    write(node / "state", power_cut.acknowledgements, 5, source, "--careless")
    said = Acknowledged.read(power_cut.acknowledgements.read_text())
    power_cut.command(cut=None)
    power_cut.command(on=True)
    with pytest.raises((AssertionError, ReplogError)):
        check(node / "state", said)
    assert (node / "state" / "data.mdb").exists()
