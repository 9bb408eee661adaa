"""Today's code opens the stored fixtures of each release. These tests need no git history."""

from __future__ import annotations

import lzma
import re
import sys
from pathlib import Path

import pytest

from .datasets import ENDINGS, check_directories, check_restore
from .fixtures import fixture_path, unpack
from .releases import RELEASES, TODAY, Release

QUICK = (RELEASES[-1], "ledger")

# The tests of the migration have the fixtures of the first release.
pytestmark = pytest.mark.parametrize(
    ("release", "machine"),
    [
        pytest.param(
            one, machine, id=f"{one.commit}-{machine}", marks=() if (one, machine) == QUICK else pytest.mark.slow
        )
        for one in RELEASES[1:]
        for machine in one.machines
    ],
)


@pytest.mark.processes
@pytest.mark.parametrize("ending", [pytest.param("stopped", marks=pytest.mark.slow), "killed"])
def test_a_directory_opens(release: Release, machine: str, ending: str, tmp_path: Path) -> None:
    dataset = unpack(fixture_path(release.commit, machine, ending), tmp_path)
    if ending == "killed":
        assert TODAY.replog("inspect", dataset / "n1")["log"]["journaled_count"] > 0
    check_directories(release, dataset, machine, size=1)


@pytest.mark.slow
@pytest.mark.processes
@pytest.mark.parametrize("source", ["backup", "archive"])
def test_a_cluster_is_restored(release: Release, machine: str, source: str, tmp_path: Path) -> None:
    dataset = unpack(fixture_path(release.commit, machine, "stopped"), tmp_path / "dataset")
    python = TODAY.replog("backup", "inspect", dataset / "saved.backup")["terms"]["Python"]
    if source == "archive" and release.cluster_version < 10 and python != sys.implementation.cache_tag:
        pytest.skip(f"replog replays an archive only under the Python that wrote it, {python}")
    check_restore(release, dataset, machine, source, tmp_path / "restored", size=1)


@pytest.mark.parametrize("ending", ENDINGS)
def test_a_fixture_contains_no_machine_path(release: Release, machine: str, ending: str) -> None:
    contents = lzma.decompress(fixture_path(release.commit, machine, ending).read_bytes())
    assert not re.findall(rb"/(?:tmp|home|root|usr|var)/[\w/.-]+", contents)
