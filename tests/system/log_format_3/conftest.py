"""Fixtures of the migration tests."""

from pathlib import Path

import pytest

from tests.system.faults.directories import quick_path, unpack
from tests.unit.storage.power_cut import power_cut

__all__ = ["power_cut", "quick_path"]


@pytest.fixture
def old(quick_path: Path) -> Path:
    """A folder with what the first release wrote; ``write_fixtures.py`` lists it."""
    unpack(Path(__file__).parent / "first_release.tar.xz", quick_path / "old")
    return quick_path / "old"
