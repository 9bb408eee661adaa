"""Today's code opens what each release wrote on a three-node cluster. Only ``make compat`` collects this file."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from .cluster import MACHINES
from .datasets import ENDINGS, check_directories, check_restore, write_dataset
from .releases import RELEASES, Release, Tree


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("ending", ENDINGS)
@pytest.mark.parametrize("machine", MACHINES)
@pytest.mark.parametrize("release", RELEASES, ids=lambda release: release.commit)
def test_data_of_a_release_opens(
    release: Release, machine: str, ending: str, tree_of: Callable[[Release], Tree], tmp_path: Path
) -> None:
    dataset = tmp_path / "dataset"
    write_dataset(release, tree_of(release), dataset, machine, ending, size=3)
    check_directories(dataset, machine, size=3)
    if release.has_backups and ending == "stopped":
        for source in ("backup", "archive"):
            check_restore(dataset, machine, source, tmp_path / source, size=3)
