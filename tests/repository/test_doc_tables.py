"""Every module has a summary, and the architecture page lists the public ones."""

import ast
import re
from pathlib import Path

import pytest

from .imports import ROOT, files, module_of
from .test_layers import PUBLIC

PAGE = ROOT / "docs/internals/architecture.md"
_FIRST_SENTENCE = re.compile(r"(.+?[.?!])(\s|$)", re.DOTALL)


def summary(path: Path) -> str:
    """Return the first sentence of a module's docstring, or "" if it has none."""
    sentence = _FIRST_SENTENCE.match(ast.get_docstring(ast.parse(path.read_text())) or "")
    return sentence[1] if sentence else ""


@pytest.mark.slow
def test_every_module_has_a_summary() -> None:
    assert not [module_of(path) for path in files("replog", "shop_sm", "bench") if not summary(path)]


def test_the_architecture_page_lists_the_public_modules() -> None:
    (line,) = [line for line in PAGE.read_text().splitlines() if line.startswith("The public modules are")]
    assert {name for name in PUBLIC if f"`{name}`" in line} == PUBLIC
