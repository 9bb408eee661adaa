"""The generated tables in the documentation match the code."""

from __future__ import annotations

from pathlib import Path

import pytest

from .doc_tables import PAGE, PAGES, summary, with_tables
from .imports import files, module_of
from .test_layers import PUBLIC


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_generated_tables_are_up_to_date(page: Path) -> None:
    """If this fails, run ``make map``."""
    assert with_tables(page) == page.read_text()


@pytest.mark.slow
def test_every_module_has_a_summary() -> None:
    assert not [module_of(path) for path in files("replog", "shop_sm", "bench") if not summary(path)]


def test_the_architecture_page_lists_the_public_modules() -> None:
    (line,) = [line for line in PAGE.read_text().splitlines() if line.startswith("The public modules are")]
    assert {name for name in PUBLIC if f"`{name}`" in line} == PUBLIC
