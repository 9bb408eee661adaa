"""Fixtures of the compatibility suite."""

import fcntl
import functools
import os
from collections.abc import Callable
from pathlib import Path

import pytest

pytest.register_assert_rewrite("tests.system.compat.catalog_data", "tests.system.compat.datasets")

from .releases import PREVIOUS, MissingRelease, Release, Tree, extract  # noqa: E402


@pytest.fixture(scope="session")
def run_folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a temporary folder that the xdist workers of this run share."""
    own = tmp_path_factory.getbasetemp()
    return own.parent if "PYTEST_XDIST_WORKER" in os.environ else own


@pytest.fixture(scope="session")
def tree_of(run_folder: Path) -> Callable[[Release], Tree]:
    """Return a function that extracts a release from the git history, once in a run."""

    @functools.cache
    def extracted(release: Release) -> Tree:
        folder, done = run_folder / release.commit, run_folder / f"{release.commit}.done"
        with open(run_folder / f"{release.commit}.lock", "w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not done.exists():
                folder.mkdir(exist_ok=True)
                try:
                    extract(release.commit, folder)
                except MissingRelease as error:
                    pytest.exit(str(error), returncode=2)
                done.touch()
        return Tree(folder)

    return extracted


@pytest.fixture(scope="session")
def previous(tree_of: Callable[[Release], Tree]) -> Tree:
    """Return the source tree of the previous release."""
    return tree_of(PREVIOUS)
