"""Every code block of the tutorial and the guides runs as written, in a network namespace if one is available."""

import ast
import fcntl
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.repository.imports import ROOT

from .page_runner import (
    Block,
    blocks,
    commands,
    file_name,
    matches_expected_output,
    missing_packages,
    with_continuation,
)

README, TUTORIAL = "README.md", "docs/tutorial.md"
GUIDES = sorted(str(page.relative_to(ROOT)) for page in ROOT.glob("docs/guide/*.md"))
LESSONS = (README, TUTORIAL, *GUIDES)
APART = ["unshare", "--user", "--map-root-user", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]
"""The pages name ports that another cluster of this machine may have."""


def _can_isolate() -> bool:
    try:
        return subprocess.run([*APART, "true"], capture_output=True, check=False).returncode == 0
    except FileNotFoundError:
        return False


@pytest.mark.slow
@pytest.mark.processes
@pytest.mark.timeout(900)
@pytest.mark.parametrize("page", LESSONS)
def test_the_code_blocks_of_a_page_run_as_documented(page: str, tmp_path: Path) -> None:
    """A module that needs a missing package is only compiled, and the test then ends as skipped."""
    command = [sys.executable, "-m", "tests.repository.pages.page_runner", str(ROOT / page), str(tmp_path / "lesson")]
    with Path(__file__).open("rb") as lock:
        if _can_isolate():
            command = [*APART, *command]
        else:
            fcntl.flock(lock, fcntl.LOCK_EX)  # the pages use the same ports
        done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    if done.stdout:
        pytest.skip(f"everything else ran; {done.stdout.strip()}")


@pytest.mark.parametrize("page", LESSONS)
def test_a_page_has_only_supported_kinds_of_code_block(page: str) -> None:
    """A block of another kind would never be tried."""
    found = list(blocks((ROOT / page).read_text()))
    assert len(found) * 2 == (ROOT / page).read_text().count("```")
    elsewhere = {"text"} if page == README else set()  # see ``page_runner``
    assert {block.kind for block in found} - elsewhere <= {"python", "toml", "console", "terminal", "pycon", "sh"}


@pytest.mark.parametrize("page", LESSONS)
def test_each_module_of_a_page_is_run_or_imported_by_another_block(page: str) -> None:
    found = list(blocks(with_continuation(ROOT / page)))
    for module in (block for block in found if block.kind == "python"):
        name = file_name(module).removesuffix(".py")
        use = re.compile(rf"(import|from|--state-machine|python|pytest.*|uvicorn) {name}\b|\b{name}:[A-Z]")
        assert any(use.search(block.text) for block in found if block is not module), name


def test_a_program_that_defines_a_state_machine_runs_nothing_on_import() -> None:
    """``replog serve`` imports such a module."""
    sources = [block.text for page in LESSONS for block in blocks((ROOT / page).read_text()) if block.kind == "python"]
    for source in (*sources, *(path.read_text() for path in ROOT.glob("examples/**/*.py"))):
        if re.search(r"^class \w+\(.*(Service|StateMachine)", source, re.MULTILINE):
            statements = [one.value if isinstance(one, ast.Expr) else one for one in ast.parse(source).body]
            assert not any(isinstance(one, ast.Call | ast.With | ast.For) for one in statements), source[:80]


def test_no_two_pages_use_the_same_data_directory() -> None:
    """A reader follows the pages in one folder, and a directory can be formatted only once."""
    owners: dict[str, str] = {}
    for page in LESSONS:
        text = (ROOT / page).read_text()
        for name in re.findall(r"(?:replog (?:init|join) |--data-dir |REPLOG_DATA_DIR=)([\w$][\w$/-]*)", text):
            assert owners.setdefault(name.replace("$n", "n1"), page) == page, name
    assert owners


def test_expected_output_is_matched_with_wildcards() -> None:
    """Three dots stand for anything, nothing for whatever comes."""
    (block,) = blocks("a\n```console\n$ ls\nx ... z\n$ true\n```\n")
    assert block == Block("console", "$ ls\nx ... z\n$ true\n", 2)
    assert list(commands(block.text)) == [("ls", "x ... z\n"), ("true", "")]
    assert matches_expected_output("x ... z\n", "x\ny z\n") is False
    assert matches_expected_output("x ... z\n", "x 1\n2 z\n")
    assert matches_expected_output("", "anything")
    assert not matches_expected_output("a", "ab")


def test_a_missing_package_is_reported_by_its_top_level_name() -> None:
    """By its top level."""
    assert missing_packages("import os, replog\nfrom surely_not_here.x import y") == {"surely_not_here"}
