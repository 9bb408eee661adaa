"""Every code block of the tutorial and the guides runs as written, in a network namespace if one is available."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.repository.imports import ROOT

from .page_runner import Block, blocks, commands, matches_expected_output, missing_packages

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


@pytest.mark.processes
@pytest.mark.timeout(900)  # a person's first hour; on a machine that does something else besides, for long
@pytest.mark.parametrize(
    "page",
    [
        README,
        pytest.param(TUTORIAL, marks=pytest.mark.slow),
        *(pytest.param(page, marks=pytest.mark.long) for page in GUIDES),
    ],
)
def test_the_code_blocks_of_a_page_run_as_documented(page: str, tmp_path: Path) -> None:
    """From its first block to its last; what needs a package that is not here is compiled, and said."""
    command = [sys.executable, "-m", "tests.repository.pages.page_runner", str(ROOT / page), str(tmp_path / "lesson")]
    done = subprocess.run(
        [*(APART if _can_isolate() else []), *command], cwd=ROOT, capture_output=True, text=True, check=False
    )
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
