"""Read the summary of a module from its docstring."""

from __future__ import annotations

import ast
import re
from pathlib import Path

from .imports import ROOT

PAGE = ROOT / "docs/internals/architecture.md"
_FIRST_SENTENCE = re.compile(r"(.+?[.?!])(\s|$)", re.DOTALL)


def summary(path: Path) -> str:
    """Return the first sentence of a module's docstring, or "" if it has none."""
    sentence = _FIRST_SENTENCE.match(ast.get_docstring(ast.parse(path.read_text())) or "")
    return sentence[1] if sentence else ""
