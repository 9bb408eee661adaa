"""Tests that only a completely filled shop is cached for later runs."""

from pathlib import Path

import pytest

from bench.scenarios.membership_change import fill_shop


@pytest.mark.slow
@pytest.mark.processes
def test_a_shop_whose_fill_failed_is_not_cached(tmp_path: Path) -> None:
    """A failed fill, provoked by a negative order count, is not cached. A complete shop is reused."""
    with pytest.raises(ValueError, match="islice"):
        fill_shop(tmp_path, -1)
    assert not (tmp_path / "shop--1").exists()
    shop = fill_shop(tmp_path, 1)
    filled = (shop / "n1.log").stat()
    assert fill_shop(tmp_path, 1) == shop
    assert (shop / "n1.log").stat() == filled
    assert fill_shop(tmp_path, 2) != shop
