"""Every scenario produces its recorded output. ``pytest tests/verification/scenarios --rewrite`` records it again."""

import re
from pathlib import Path

import pytest

from .scenario_file import run_scenario

SCENARIOS = sorted(Path(__file__).parent.glob("*.txt"))
SLOW = {
    "a_clock_six_days_ahead",
    "a_hanging_disk",
    "a_leader_without_a_quorum",
    "a_learner_with_a_slow_disk",
    "a_link_that_flaps",
    "a_long_value_on_a_slow_link",
    "a_process_that_was_frozen",
    "a_removed_node_that_is_still_needed",
    "a_witness_keeps_what_others_need",
    "a_witness_that_joins_late",
    "an_old_leader_and_a_fresh_node",
    "apply_hangs_on_leader",
    "chained_partition_of_five",
    "chained_partition_of_three",
    "chained_partition_with_two_leaders",
    "compaction_waits_for_flush",
    "constrained_election",
    "crash_at_each_step_of_snapshot_install",
    "disk_rollback",
    "disk_rollback_check_unanswered",
    "disks_slower_than_an_election",
    "divergence_of_all_three_replicas",
    "divergence_of_five_without_majority",
    "divergence_of_two_with_third_down",
    "duelling_candidates",
    "fetching_voter_does_not_campaign",
    "full_disk_candidate_goes_last",
    "full_disk_leader_retries_transfer",
    "heartbeats_queued_behind_large_messages",
    "leader_crash_during_membership_change",
    "leader_installs_snapshot",
    "learner_gets_chosen_slots_immediately",
    "link_drops_packets_silently",
    "log_retained_after_snapshot_transfer",
    "log_retained_during_snapshot_transfer",
    "log_subscriber_far_behind",
    "log_time_after_forward_jump",
    "member_incarnation_mismatch",
    "members_change_in_one_step",
    "membership_change_during_snapshot_fetch",
    "membership_change_with_duplicate_version",
    "no_leadership_transfer_to_fetching_voter",
    "no_leadership_transfer_to_voter_that_needs_a_snapshot",
    "node_returns_with_high_ballot",
    "one_way_partition_from_follower",
    "one_way_partition_from_leader",
    "partitioned_while_all_peers_are_replaced",
    "promoted_without_knowing",
    "quorum_loss",
    "quorum_loss_of_three",
    "sessions_of_one_slot",
    "sessions_of_one_slot_shared",
    "single_nack_keeps_leader",
    "single_voter_after_a_night_asleep",
    "slot_corrupt_in_every_log",
    "slow_apply_keeps_leadership",
    "slow_disks_everywhere",
    "snapshot_carries_membership",
    "snapshot_chunk_slower_than_timeout",
    "snapshot_released_during_transfer",
    "snapshot_sender_lost_after_catch_up",
    "stale_candidate_with_elected_leader",
    "the_highest_ballot_wins",
    "the_same_vote_twice",
    "two_of_five_die",
    "two_of_five_is_no_quorum",
    "void_membership_change",
}
PROTOCOL_PITFALLS = range(1, 24)


@pytest.mark.parametrize(
    "path",
    [pytest.param(path, marks=[pytest.mark.slow] * (path.stem in SLOW)) for path in SCENARIOS],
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
