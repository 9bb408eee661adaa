"""What the pages for contributors name is there, and they name all of it: files, versions, checkers, planted bugs."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator

import pytest

from tests.verification.mutants.catalogue import MUTANTS

from .imports import ROOT, files
from .test_layers import LAYERS

PITFALL = re.compile(r"^\| (\d+) \|(.*)\|$", re.MULTILINE)


def test_every_pitfall_is_caught_by_what_is_there() -> None:
    """The numbers have no holes; stories and planted bugs exist, and each bug repeats the mistake it stands beside."""
    bugs = {mutant.name: mutant.pitfall for mutant in MUTANTS}
    rows = PITFALL.findall((ROOT / "docs/PITFALLS.md").read_text())
    assert [int(number) for number, _ in rows] == list(range(1, len(rows) + 1))
    for number, row in rows:
        cells = [cell.strip() for cell in row.split("|")]
        for story in re.findall(r"`(\w+)`", cells[2]) if len(cells) > 2 else ():
            assert (ROOT / f"tests/verification/scenarios/{story}.txt").exists(), story
        for bug in re.findall(r'"([^"]+)"', cells[3]) if len(cells) > 3 else ():
            assert bugs[bug] == int(number), bug


def test_every_planted_bug_repeats_a_pitfall_that_is_told() -> None:
    """A number of the catalogue can be looked up."""
    told = {int(number) for number, _ in PITFALL.findall((ROOT / "docs/PITFALLS.md").read_text())}
    assert {mutant.pitfall for mutant in MUTANTS} <= told | {0}


def test_every_rule_that_the_code_cites_is_told() -> None:
    """Of the protocol (P), the members (M) and the journal (J): in bold, or at the head of a row or a section."""
    pages = (ROOT / "docs/PROTOCOL.md").read_text() + (ROOT / "docs/STORAGE.md").read_text()
    told = set(re.findall(r"(?:\*\*|^\| |^#+ )([PMJ]\d+)\b", pages, re.MULTILINE))
    cited = {rule for path in files("replog") for rule in re.findall(r"\b[PMJ]\d\d?\b", path.read_text())}
    assert cited <= told


def test_the_floors_are_drawn_as_they_are_held() -> None:
    """From the top down, each with its number."""
    drawn = re.findall(r"^ +\d+   (\w[\w ]*)$", (ROOT / "docs/ARCHITECTURE.md").read_text(), re.MULTILINE)
    assert [tuple(floor.split()) for floor in reversed(drawn)] == list(LAYERS[:-1])


def test_every_version_of_a_format_has_its_row() -> None:
    """Whoever changes a format finds what to raise, and there is nothing to raise that is not told."""
    rows = re.findall(r"^\|[^|]+\| `(\w+)` in `([\w/.]+)` \|", (ROOT / "CONTRIBUTING.md").read_text(), re.MULTILINE)
    constants = {
        (name, str(path.relative_to(ROOT)))
        for program in ("replog", "shop_sm")
        for path in files(program)
        for name in re.findall(r"^(\w*_VERSION|FORMAT)\b.* = \d", path.read_text(), re.MULTILINE)
    }
    assert set(rows) == constants


def checkers() -> Iterator[str]:
    """Whatever the simulator's functions are given for a ``checker``."""
    trees = [ast.parse(path.read_text()) for path in (ROOT / "replog/sim").rglob("*.py")]
    nodes = [node for tree in trees for node in ast.walk(tree)]
    places = {"Violation": 0}
    for node in nodes:
        if isinstance(node, ast.FunctionDef):
            names = [argument.arg for argument in node.args.args if argument.arg != "self"]
            places |= {node.name: names.index("checker")} if "checker" in names else {}
    for node in nodes:
        if isinstance(node, ast.Call) and isinstance(node.func, ast.Name | ast.Attribute):
            at = places.get(node.func.id if isinstance(node.func, ast.Name) else node.func.attr, len(node.args))
            yield from (given.value for given in node.args[at : at + 1] if isinstance(given, ast.Constant))


@pytest.mark.parametrize("page", ["docs/SIMULATOR.md", "docs/DEBUGGING.md"])
def test_a_page_tells_every_checker(page: str) -> None:
    """Whoever is told of a violation finds what it means, and where to look."""
    table = (ROOT / page).read_text().partition("\n| checker |")[2].partition("\n\n")[0]
    told = [name for cell in re.findall(r"^\| ([^|-]+) \|", table, re.MULTILINE) for name in cell.split(", ")]
    assert sorted(told) == sorted(set(checkers()))
