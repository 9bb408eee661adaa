"""The examples in the rules for versions and services run as written."""

from pathlib import Path

import pytest

from tests.repository.imports import ROOT

from .page_runner import PageRunner


@pytest.mark.slow
@pytest.mark.processes
@pytest.mark.parametrize("page", ["version-rules.md", "service-rules.md"])
def test_the_examples_of_a_page_run_as_documented(page: str, tmp_path: Path) -> None:
    folder = tmp_path / "examples"
    folder.mkdir()
    PageRunner(ROOT / "docs/reference" / page, folder).run()
    assert (folder / "session.txt").exists(), "the page has no doctest"
