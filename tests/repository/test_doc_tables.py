"""Every module has a summary, and the architecture page lists the public ones."""

from __future__ import annotations

import pytest

from .doc_tables import PAGE, summary
from .imports import files, module_of
from .test_layers import PUBLIC


@pytest.mark.slow
def test_every_module_has_a_summary() -> None:
    assert not [module_of(path) for path in files("replog", "shop_sm", "bench") if not summary(path)]


def test_the_architecture_page_lists_the_public_modules() -> None:
    (line,) = [line for line in PAGE.read_text().splitlines() if line.startswith("The public modules are")]
    assert {name for name in PUBLIC if f"`{name}`" in line} == PUBLIC
