"""The check behind ``make coverage`` judges each part separately, for statements and for branches."""

from collections.abc import Mapping

import pytest

from .covered import PARTS, PERCENT_MIN, rows
from .imports import ROOT, files


def counted(covered: int = 100, branches: int = 100) -> dict[str, int]:
    """Return the coverage counts of a file with 100 statements and 100 branches."""
    return {"covered_lines": covered, "num_statements": 100, "covered_branches": branches, "num_branches": 100}


def good() -> dict[str, Mapping[str, int]]:
    return {path.relative_to(ROOT).as_posix(): counted() for path in files("replog")}


def failed(measured: Mapping[str, Mapping[str, int]]) -> list[str]:
    return [row.name for row in rows(measured) if not row.is_enough]


def test_every_path_in_the_coverage_check_exists() -> None:
    """Every path in ``PARTS`` exists. Otherwise a moved or renamed file would silently drop out of the check."""
    assert all((ROOT / path).exists() for paths in PARTS.values() for path in paths)
    assert failed(good()) == []


@pytest.mark.slow
@pytest.mark.parametrize("low", [counted(covered=PERCENT_MIN - 1), counted(branches=PERCENT_MIN - 1)])
def test_coverage_is_checked_separately_for_each_part(low: dict[str, int]) -> None:
    """A part fails if either its statement or its branch coverage is too low, regardless of the other parts."""
    assert failed({**good(), "replog/node/driver/driver.py": low}) == ["the driver"]
    session = dict.fromkeys(PARTS["the client's session"], low)
    assert failed({**good(), **session}) == ["the client's session"]
    paxos = {file: low for file in good() if file.startswith("replog/paxos/")}
    assert failed({**good(), **paxos}) == ["the core"]
    assert failed({**good(), "replog/cli/node/dev.py": low}) == []
    enough = counted(covered=PERCENT_MIN, branches=PERCENT_MIN)
    assert failed({**good(), "replog/node/driver/driver.py": enough}) == []


def test_an_empty_coverage_report_fails_every_part() -> None:
    """An empty coverage report fails every part."""
    assert failed({}) == list(PARTS)
    assert str(rows({})[0].branches) == "nothing was measured"
