"""A constant that two modules define has the same value in both."""

import ast
from collections import defaultdict
from pathlib import Path

import pytest

from .imports import ROOT, files


def _constants(path: Path) -> dict[str, str]:
    """Return the public constants of a module, each with the source text of its value."""
    found: dict[str, str] = {}
    for statement in ast.parse(path.read_text()).body:
        match statement:
            case ast.Assign(targets=[ast.Name(id=name)], value=value):
                found[name] = ast.unparse(value)
            case ast.AnnAssign(target=ast.Name(id=name), value=ast.expr() as value):
                found[name] = ast.unparse(value)
    return {name: value for name, value in found.items() if name.isupper() and not name.startswith("_")}


@pytest.mark.slow
@pytest.mark.parametrize("program", ["replog", "shop_sm", "bench"])
def test_constants_with_the_same_name_have_the_same_value(program: str) -> None:
    """Equally named constants are equal, so grep finds the real limit and two sides of a protocol cannot disagree."""
    values: defaultdict[str, dict[str, str]] = defaultdict(dict)
    for path in files(program):
        for name, value in _constants(path).items():
            values[name][str(path.relative_to(ROOT))] = value
    assert not {name: places for name, places in values.items() if len(set(places.values())) > 1}
