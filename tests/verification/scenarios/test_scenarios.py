"""Every scenario produces its recorded output. ``pytest tests/verification/scenarios --rewrite`` records it again."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from .scenario_file import run_scenario

SCENARIOS = sorted(Path(__file__).parent.glob("*.txt"))
SLOW = ("log_time_after_forward_jump", "one_way_partition_from_follower")
PROTOCOL_PITFALLS = range(1, 24)


@pytest.mark.parametrize(
    "path",
    [pytest.param(path, marks=pytest.mark.slow) if path.stem in SLOW else path for path in SCENARIOS],
    ids=lambda path: path.stem,
)
def test_each_scenario_produces_its_recorded_output(path: Path, request: pytest.FixtureRequest) -> None:
    """The real core produces the file's recorded output, line by line."""
    text = path.read_text()
    told = run_scenario(text)
    if request.config.getoption("--rewrite"):
        path.write_text(told)
    else:
        assert told == text


def test_there_are_at_least_thirty_scenarios_and_every_protocol_pitfall_has_one() -> None:
    """A scenario cites each protocol pitfall of ``docs/internals/pitfalls.md`` by its number."""
    told = {
        int(number)
        for path in SCENARIOS
        for numbers in re.findall(r"[Pp]itfalls? ([\d, and]+)", path.read_text())
        for number in re.findall(r"\d+", numbers)
    }
    assert len(SCENARIOS) >= 30
    assert set(PROTOCOL_PITFALLS) <= told
