"""Today's code opens what each release wrote on a three-node cluster. Only ``make compat`` collects this file."""

import lzma
from collections.abc import Callable
from pathlib import Path

import pytest

from .datasets import ENDINGS, check_directories, check_recovery, check_rehearsal, check_restore, write_dataset
from .fixtures import log_path, write_log
from .releases import RELEASES, Release, Tree, live_cases
from .test_recorded_log import each_log

IN_FIXTURES_ONLY = ("ledger", "events")
"""CI checks the data of these machines in the stored fixtures. The shop and the catalog cover what three nodes add."""


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("ending", ENDINGS)
@pytest.mark.parametrize(("release", "machine"), live_cases(IN_FIXTURES_ONLY))
def test_data_of_a_release_opens(
    release: Release, machine: str, ending: str, tree_of: Callable[[Release], Tree], tmp_path: Path
) -> None:
    dataset = tmp_path / "dataset"
    write_dataset(release, tree_of(release), dataset, machine, ending, size=3)
    if machine == "catalog" and ending == "stopped":
        check_recovery(release, dataset, machine, tmp_path / "recovered")
    check_directories(release, dataset, machine, size=3, is_used=True)
    if release.has_backups and ending == "stopped":
        check_rehearsal(dataset, machine)
        for source in ("backup", "archive"):
            check_restore(release, dataset, machine, source, tmp_path / source, size=3, is_used=source == "archive")


@each_log(RELEASES[-1:], pytest.mark.long)
def test_the_stored_log_is_what_the_release_writes(
    release: Release, service: str, tree_of: Callable[[Release], Tree], tmp_path: Path
) -> None:
    stored = lzma.decompress(log_path(release.commit, service).read_bytes())
    assert write_log(tree_of(release), service, tmp_path).splitlines() == stored.splitlines()
