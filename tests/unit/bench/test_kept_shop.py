"""A shop that is kept for the next time is whole."""

from __future__ import annotations

from pathlib import Path

import pytest

from bench.scenarios.membership_change import fill_shop


@pytest.mark.processes
def test_a_shop_that_was_not_filled_is_not_kept(tmp_path: Path) -> None:
    """Here since nobody can place fewer orders than none. One that was is found again, by whoever wants as many."""
    with pytest.raises(ValueError, match="islice"):
        fill_shop(tmp_path, -1)
    assert not (tmp_path / "shop--1").exists()
    shop = fill_shop(tmp_path, 1)
    filled = (shop / "n1.log").stat()
    assert fill_shop(tmp_path, 1) == shop
    assert (shop / "n1.log").stat() == filled
    assert fill_shop(tmp_path, 2) != shop
