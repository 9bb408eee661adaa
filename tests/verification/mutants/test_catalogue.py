"""Every mutant applies to the current source, and the mutant runner judges correctly."""

import builtins
import functools
import re
import symtable
from pathlib import Path

import msgspec
import pytest

from . import detection
from .__main__ import SavedVerdict, read_saved_verdicts
from .catalogue import MUTANTS
from .detection import Verdict, judge, passing_tests
from .mutation import ROOT, UNCHECKED, Change, Mutant


@functools.lru_cache(maxsize=64)
def undefined_names(text: str) -> set[str]:
    """Return the global names and the private attributes of ``self`` that a module uses but never defines."""
    module = symtable.symtable(text, "mutant", "exec")
    used, tables = set(), [module]
    for table in tables:
        tables += table.get_children()
        used |= {symbol.get_name() for symbol in table.get_symbols() if symbol.is_global()}
    defined = {symbol.get_name() for symbol in module.get_symbols() if symbol.is_assigned() or symbol.is_imported()}
    attributes = set(re.findall(r"\bself\.(_\w+)", text))
    assigned = set(re.findall(r"(?:def |self\.)(_\w+)(?=\(self|\(\n|:|(?:, [\w.]+)* = )", text))
    return (used - defined - set(vars(builtins))) | (attributes - assigned)


@pytest.mark.slow
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name.replace(" ", "-"))
def test_every_mutation_matches_exactly_once_and_still_parses(mutant: Mutant) -> None:
    """A mutant whose text no longer matches, or uses a name that is gone, would test nothing.

    The tests that it names must exist.
    """
    texts: dict[str, str] = {}
    for change in mutant.changes:
        text = texts.setdefault(change.path, (ROOT / "replog" / change.path).read_text())
        assert text.count(change.old) == 1, (change.path, change.old)
        texts[change.path] = text.replace(change.old, change.new)
    for path, text in texts.items():
        assert undefined_names(text) <= undefined_names((ROOT / "replog" / path).read_text())
    assert all((ROOT / tests).is_file() for tests in mutant.tests)


def test_there_are_enough_mutants_and_their_names_are_unique() -> None:
    """There are at least 24 mutants, and their names are unique."""
    assert len({mutant.name for mutant in MUTANTS}) == len(MUTANTS) >= 24


def test_complete_verdicts_are_reused_and_truncated_ones_skipped(tmp_path: Path) -> None:
    """Complete verdicts are reused, and truncated ones are skipped."""
    kept = SavedVerdict("program", Verdict("bug", "core", 0, "", None, "", "", 7, True, "", 1.0))
    line = msgspec.json.encode(kept) + b"\n"
    path = tmp_path / "kept"
    path.write_bytes(line + line[:40] + line + line + line[:30])
    assert list(read_saved_verdicts(path)) == [kept, kept]


def test_the_core_assertions_can_be_disabled() -> None:
    """Otherwise the core's assertions would catch the mutants, instead of an outside check."""
    assert (ROOT / "replog" / UNCHECKED.path).read_text().count(UNCHECKED.old) == 1


@pytest.fixture
def _without_plugins(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep each pytest that ``judge`` starts from importing installed plugins, which these projects do not use."""
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")


@pytest.mark.slow
@pytest.mark.usefixtures("_without_plugins")
@pytest.mark.parametrize(
    ("holds", "first", "is_caught"),
    [
        ("QUORUM == 2", "test_renamed", True),
        ("QUORUM == 3", "test_it", False),
        ("QUORUM > 0", "test_it", False),
        ("QUORUM == 2 or renamed", "test_it", False),
    ],
)
def test_a_test_catches_a_mutant_only_if_the_mutation_makes_it_fail(
    tmp_path: Path, holds: str, first: str, is_caught: bool
) -> None:
    """A test does not catch a mutant if it always fails, never fails, or fails only on an undefined name."""
    (tmp_path / "replog").mkdir()
    (tmp_path / "replog/__init__.py").write_text("QUORUM = 2\n")
    (tmp_path / "test_quorum.py").write_text(f"from replog import QUORUM\ndef test_it(): assert {holds}\n")
    mutant = Mutant("too small", 0, (Change("__init__.py", "2", "1"),), tests=("test_quorum.py",))
    assert judge(mutant, "edges", tmp_path, first=f"test_quorum.py::{first}").is_caught == is_caught


SLOW_SIMULATOR = """
import time, types
ENDLESS_SEED = None
def run_seed(seed, changes):
    time.sleep(60 if seed == ENDLESS_SEED else 0.2)
    return types.SimpleNamespace(violation=None)
"""


@pytest.mark.slow
@pytest.mark.usefixtures("_without_plugins")
@pytest.mark.parametrize(("endless_seed", "witness"), [(-1, None), (2, 2)])
def test_an_endless_seed_catches_a_mutant_and_a_long_search_does_not(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, endless_seed: int, witness: int | None
) -> None:
    """The seeds together exceed the time limit. Only a seed that exceeds it alone is a witness."""
    monkeypatch.setattr(detection, "_SEED_S_MAX", 4)
    monkeypatch.setattr(detection, "SEEDS_MAX", detection.SEEDS_FIRST)
    files = {"replog/__init__.py": "", "tests/__init__.py": "", "tests/simulator.py": SLOW_SIMULATOR}
    files[detection.SCENARIOS] = "def test_it(): pass"
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    mutant = Mutant("endless", 0, (Change("../tests/simulator.py", "SEED = None", f"SEED = {endless_seed}"),))
    verdict = judge(mutant, "core", tmp_path)
    assert (verdict.witness, verdict.is_caught) == (witness, witness is not None)


@pytest.mark.slow
@pytest.mark.usefixtures("_without_plugins")
def test_only_witnesses_that_exist_and_pass_are_known_to_pass(tmp_path: Path) -> None:
    (tmp_path / "test_three.py").write_text("def test_a(): assert 0\ndef test_b(): pass\ndef test_c(): pass\n")
    listed = [f"test_three.py::test_{name}" for name in ("a", "b", "renamed")]
    assert passing_tests(tmp_path, [*listed, "test_moved.py::test_b"]) == {"test_three.py::test_b"}
