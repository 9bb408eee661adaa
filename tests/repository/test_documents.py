"""The pages for contributors list every rule, pitfall, layer, format version and checker of the code."""

import ast
import pkgutil
import re
from collections.abc import Iterator

import pytest

from tests.verification.mutants.catalogue import MUTANTS

from .imports import ROOT, files
from .test_layers import ENGINE, LAYERS

PITFALL = re.compile(r"^\| (\d+) \|(.*)\|$", re.MULTILINE)


def test_every_pitfall_names_existing_scenarios_and_mutants() -> None:
    """The numbers have no gaps, the scenarios and mutants exist, and each mutant cites the pitfall of its row."""
    bugs = {mutant.name: mutant.pitfall for mutant in MUTANTS}
    rows = PITFALL.findall((ROOT / "docs/internals/pitfalls.md").read_text())
    assert [int(number) for number, _ in rows] == list(range(1, len(rows) + 1))
    for number, row in rows:
        cells = [cell.strip() for cell in row.split("|")]
        for story in re.findall(r"`(\w+)`", cells[2]) if len(cells) > 2 else ():
            assert (ROOT / f"tests/verification/scenarios/{story}.txt").exists(), story
        for bug in re.findall(r'"([^"]+)"', cells[3]) if len(cells) > 3 else ():
            assert bugs[bug] == int(number), bug


def test_every_mutant_cites_a_documented_pitfall() -> None:
    documented = {int(number) for number, _ in PITFALL.findall((ROOT / "docs/internals/pitfalls.md").read_text())}
    assert {mutant.pitfall for mutant in MUTANTS} <= documented | {0}


def test_every_rule_that_the_code_cites_is_documented() -> None:
    """A rule is defined in a heading, in bold text or in the first cell of a table row."""
    pages = "".join(page.read_text() for page in ROOT.glob("docs/internals/*.md"))
    documented = set(re.findall(r"(?:\*\*|^\| |^#+ )([PMWJ]\d+)\b", pages, re.MULTILINE))
    cited = {rule for path in files("replog") for rule in re.findall(r"\b[PMWJ]\d\d?\b", path.read_text())}
    assert cited <= documented


def test_the_architecture_page_shows_the_enforced_layers() -> None:
    drawn = re.findall(r"^ +\d+   (\w[\w ]*)$", (ROOT / "docs/internals/architecture.md").read_text(), re.MULTILINE)
    assert [tuple(layer.split()) for layer in reversed(drawn)] == list(LAYERS[:-1])


def test_the_architecture_page_puts_each_package_in_one_group() -> None:
    opening = (ROOT / "docs/internals/architecture.md").read_text().split("\n## ")[0]
    cells = re.findall(r"\| (`[\w`, ]+`) \|", opening)
    groups = [re.findall(r"\w+", cell) for cell in cells]
    assert set(groups[0]) == ENGINE
    listed = [name for group in groups for name in group]
    assert sorted(listed) == sorted(name for layer in LAYERS[:-1] for name in layer)


def test_the_files_and_names_on_the_path_of_an_order_exist() -> None:
    section = (ROOT / "docs/internals/architecture.md").read_text().split("\n## ")[1]
    steps = re.findall(r"^\| \d+ \|.*\| `([\w/]+)\.py` \| `([\w.]+)` \|$", section, re.MULTILINE)
    assert len(steps) == len(re.findall(r"^\| \d", section, re.MULTILINE)) > 0
    for path, name in steps:
        module = path.replace("/", ".")
        assert pkgutil.resolve_name(f"{module}:{name}").__module__ == module, name


def test_every_format_version_constant_is_documented() -> None:
    rows = re.findall(r"^\|[^|]+\| `(\w+)` in `([\w/.]+)` \|", (ROOT / "CONTRIBUTING.md").read_text(), re.MULTILINE)
    constants = {
        (name, str(path.relative_to(ROOT)))
        for program in ("replog", "shop_sm")
        for path in files(program)
        for name in re.findall(r"^(\w*_VERSION|FORMAT)\b.* = \d", path.read_text(), re.MULTILINE)
    }
    assert set(rows) == constants


def checkers() -> Iterator[str]:
    """Yield every literal that the simulator passes as a ``checker`` argument."""
    trees = [ast.parse(path.read_text()) for path in files("replog/sim", "tests/simulator")]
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


@pytest.mark.slow
def test_the_verification_page_lists_every_checker() -> None:
    table = (ROOT / "docs/internals/verification.md").read_text().partition("\n| checker |")[2].partition("\n\n")[0]
    documented = [name for cell in re.findall(r"^\| ([^|-]+) \|", table, re.MULTILINE) for name in cell.split(", ")]
    assert sorted(documented) == sorted(set(checkers()))
