"""Today's code opens the stored fixtures of each release. Only ``make compat`` collects this file.

CI opens every fixture and reads every key. It goes on to use only the killed directories, because the other fixtures
of a release hold the same kinds of data. It restores a backup only with its archive. ``make compat-long`` does
the rest.
"""

import lzma
import re
from pathlib import Path

import pytest

from .datasets import ENDINGS, check_directories, check_restore
from .fixtures import fixture_path, unpack
from .releases import RELEASES, TODAY, Release

each_depth = pytest.mark.parametrize(
    "is_used", [False, pytest.param(True, marks=pytest.mark.long)], ids=["read", "used"]
)

# ``check_data.py`` opens the first release's directories, and the tests of the migration have its fixtures.
CASES = [pytest.param(one, machine, id=f"{one.commit}-{machine}") for one in RELEASES[1:] for machine in one.machines]
pytestmark = pytest.mark.parametrize(("release", "machine"), CASES)


@pytest.mark.processes
@each_depth
def test_a_stopped_directory_opens(release: Release, machine: str, is_used: bool, tmp_path: Path) -> None:
    dataset = unpack(fixture_path(release.commit, machine, "stopped"), tmp_path)
    check_directories(release, dataset, machine, size=1, is_used=is_used)


@pytest.mark.processes
def test_a_killed_directory_opens(release: Release, machine: str, tmp_path: Path) -> None:
    dataset = unpack(fixture_path(release.commit, machine, "killed"), tmp_path)
    assert TODAY.replog("inspect", dataset / "n1")["log"]["journaled_count"] > 0
    check_directories(release, dataset, machine, size=1, is_used=True)


@pytest.mark.processes
@pytest.mark.parametrize("source", [pytest.param("backup", marks=pytest.mark.long), "archive"])
@each_depth
def test_a_cluster_is_restored(release: Release, machine: str, source: str, is_used: bool, tmp_path: Path) -> None:
    dataset = unpack(fixture_path(release.commit, machine, "stopped"), tmp_path / "dataset")
    check_restore(release, dataset, machine, source, tmp_path / "restored", size=1, is_used=is_used)


@pytest.mark.parametrize("ending", ENDINGS)
def test_a_fixture_contains_no_machine_path(release: Release, machine: str, ending: str) -> None:
    contents = lzma.decompress(fixture_path(release.commit, machine, ending).read_bytes())
    assert not re.findall(rb"/(?:tmp|home|root|usr|var)/[\w/.-]+", contents)
