"""Fixtures of the compatibility suite."""

from __future__ import annotations

import functools
from collections.abc import Callable

import pytest

pytest.register_assert_rewrite("tests.system.compat.catalog_data", "tests.system.compat.datasets")

from .releases import MissingRelease, Release, Tree, extract  # noqa: E402


@pytest.fixture(scope="session")
def tree_of(tmp_path_factory: pytest.TempPathFactory) -> Callable[[Release], Tree]:
    """Return a function that extracts a release from the git history, once per session."""

    @functools.cache
    def extracted(release: Release) -> Tree:
        try:
            return extract(release.commit, tmp_path_factory.mktemp(release.commit))
        except MissingRelease as error:
            pytest.exit(str(error), returncode=2)

    return extracted
