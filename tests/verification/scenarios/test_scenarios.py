"""Every scenario produces its recorded output. ``pytest tests/verification/scenarios --rewrite`` records it again."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from .scenario_file import run_scenario

SCENARIOS = sorted(Path(__file__).parent.glob("*.txt"))
MARKS = dict.fromkeys(("log_time_after_forward_jump", "one_way_partition_from_follower"), pytest.mark.slow)
MARKS |= dict.fromkeys(
    (
        "a_clock_ten_years_ahead",
        "a_learner_with_a_slow_disk",
        "a_process_that_was_frozen",
        "a_removed_node_that_is_still_needed",
        "apply_hangs_on_leader",
        "chained_partition_of_five",
        "chained_partition_of_three",
        "chained_partition_with_two_leaders",
        "constrained_election",
        "deploy_guard_across_a_change_of_members",
        "deploy_halt_ends_when_the_member_returns_with_the_previous_code",
        "deploy_of_a_permanent_guard",
        "deploy_that_contradicts_a_certificate_everywhere",
        "deploy_waits_for_the_member_that_revealed_a_result",
        "deploy_with_a_snapshot_that_outlasts_the_pause",
        "deploy_with_a_timer_every_1_ms",
        "deploy_with_a_witness",
        "divergence_of_all_three_replicas",
        "fetching_voter_does_not_campaign",
        "log_retained_after_snapshot_transfer",
        "no_leadership_transfer_to_fetching_voter",
        "no_leadership_transfer_to_voter_that_needs_a_snapshot",
        "one_way_partition_from_leader",
        "quorum_loss",
        "quorum_loss_of_three",
        "slow_apply_keeps_leadership",
        "slow_disks_everywhere",
        "snapshot_carries_membership",
    ),
    pytest.mark.slow(newest_python=True),
)
PROTOCOL_PITFALLS = range(1, 24)


@pytest.mark.parametrize(
    "path",
    [pytest.param(path, marks=MARKS.get(path.stem, ())) for path in SCENARIOS],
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
