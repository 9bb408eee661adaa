"""After a deploy, the status says truly whether the cluster works, and names the code or the member to start."""

from __future__ import annotations

import attrs

from replog.cli.cluster.status import exit_code
from replog.cli_kit.exit_codes import ExitCode
from replog.client.admin.cluster_report import MembersReport, judge
from replog.wire.status import NodeVersions
from tests.unit.cli.clusters import down, up

OLD = NodeVersions(code="aaa", code_in_force="aaa")
NEW = NodeVersions(code="bbb", code_in_force="aaa")
OUTVOTED = attrs.evolve(NEW, code_problem="it computed another result")
REFUTED = attrs.evolve(OUTVOTED, is_refuted=True, needed_code="ccc")


def report_of(*members):
    return judge(members, voter_count=len(members))


def test_a_node_whose_code_was_outvoted_degrades_the_cluster():
    report = report_of(up(1, versions=OLD), up(2, versions=OLD), up(3, versions=REFUTED))
    assert (report.verdict, report.can_write) == ("degraded", True)
    assert report.next_steps[0] == "n3: it computed another result."
    assert report.next_steps[1].startswith("start n3 with the code that the others run")


def test_a_quorum_that_fetches_snapshots_is_not_told_to_run_the_code_of_the_minority():
    report = report_of(up(1, versions=OLD), up(2, versions=REFUTED), up(3, versions=REFUTED))
    assert report.verdict == "degraded"
    assert report.next_steps[-1].startswith("wait while a snapshot replaces the state of n2, n3")


def test_a_cluster_without_a_usable_state_is_halted_and_not_electing():
    report = report_of(*(up(number, role="follower", leader="", versions=REFUTED) for number in (1, 2, 3)))
    assert (report.verdict, exit_code(report)) == ("halted", ExitCode.UNREACHABLE)
    assert "electing" not in report.summary
    first, warning, finish = report.next_steps
    assert "fingerprint ccc" in first
    assert "put their code bbb in force" in warning
    assert "cleanly" in finish


def test_a_leader_whose_code_contradicts_a_record_is_halted():
    halted = attrs.evolve(NEW, needed_code="aaa")
    report = report_of(up(1, versions=halted), up(2, versions=NEW), up(3, versions=NEW))
    assert (report.verdict, report.can_write) == ("halted", False)
    assert report.next_steps[0] == "restart n1 with the previous code, which has the fingerprint aaa."
    assert not any("other nodes" in step for step in report_of(up(1, versions=halted)).next_steps)


def test_a_halt_under_an_unchanged_fingerprint_does_not_advise_the_code_that_already_runs():
    report = report_of(up(1, role="follower", leader="", versions=attrs.evolve(REFUTED, needed_code="bbb")))
    (step,) = report.next_steps
    assert "same fingerprint" in step


def test_a_wait_names_the_member_and_both_ways_to_end_it():
    waiting = attrs.evolve(NEW, awaited_members=("n3",))
    report = report_of(up(1, versions=waiting), up(2, versions=NEW), down(3))
    assert (report.verdict, report.can_write) == ("halted", False)
    assert "waits for n3" in report.summary
    assert report.next_steps[0].startswith("start n3 with the previous code, which has the fingerprint aaa")
    assert "`replog upgrade proceed --without n3`" in report.next_steps[1]
    assert not any("before a deploy" in step for step in report.next_steps)


def test_a_tie_names_the_slot_and_the_methods_and_first_advises_the_absent_voter():
    tied = attrs.evolve(OLD, tied_slot=1234, tied_methods=("book", "place"))
    report = report_of(up(1, versions=tied), up(2, versions=OLD), down(3))
    assert (report.verdict, report.can_write) == ("halted", False)
    assert "a call of book or place in slot 1234" in report.summary
    assert report.next_steps[0].startswith("start n3")
    assert "`replog log tail --from 1234`" in report.next_steps[1]


def test_a_wait_for_lost_records_does_not_advise_starting_members_that_run():
    waiting = attrs.evolve(NEW, awaited_members=("n1", "n2"))
    report = report_of(up(1, versions=waiting), up(2, versions=NEW), up(3, versions=NEW))
    assert report.next_steps[0] == "restart n1 with the previous code, which has the fingerprint aaa."
    assert "`replog upgrade proceed --without n1 --without n2`" in report.next_steps[1]


def test_a_member_that_has_just_started_is_not_said_to_have_lost_its_record():
    waiting = attrs.evolve(NEW, awaited_members=("n3",), unreported_members=("n3",))
    report = report_of(up(1, versions=waiting), up(2, versions=NEW), up(3, versions=NEW))
    assert report.verdict == "halted"
    (step,) = report.next_steps
    assert step.startswith("wait for n3")


def test_a_wait_under_an_unchanged_fingerprint_does_not_advise_the_code_that_already_runs():
    waiting = attrs.evolve(OLD, awaited_members=("n3",))
    report = report_of(up(1, versions=waiting), up(2, versions=OLD), down(3))
    assert report.verdict == "halted"
    assert "previous code" not in report.next_steps[0]


def test_an_absent_member_is_reported_before_it_can_halt_a_deploy():
    running = up(1, versions=OLD), up(2, versions=OLD)
    assert "start or remove n3 before a deploy" in report_of(*running, down(3)).next_steps[-1]
    assert report_of(*running, up(3, versions=OLD)).next_steps == ()
    with_witness = judge((*running, down(3)), voter_count=3, membership=MembersReport(witnesses=("n3",)))
    assert not any("before a deploy" in step for step in with_witness.next_steps)  # a witness reveals no results


def test_a_wait_for_a_removed_or_wiped_member_does_not_advise_starting_it():
    waiting = attrs.evolve(NEW, awaited_members=("n3",))
    for others in ([], [attrs.evolve(down(3), is_reformatted=True)]):
        report = report_of(up(1, versions=waiting), up(2, versions=NEW), *others)
        assert report.next_steps[0].startswith("restart n1 with the previous code")


def test_a_warning_that_several_nodes_share_is_shown_once():
    report = report_of(up(1, warnings=("it rains.",)), up(2), up(3, warnings=("it rains.",)))
    assert (report.verdict, report.next_steps) == ("healthy", ("n1, n3: it rains.",))


def test_the_members_that_hold_a_new_command_back_are_named():
    waiting = attrs.evolve(NEW, waiting_commands=("close",))
    report = report_of(up(1, versions=waiting), up(2, versions=OLD), up(3, versions=waiting))
    (step,) = report.next_steps
    assert (report.verdict, step.startswith("restart n2 with the new code:"), "close" in step) == (
        "healthy",
        True,
        True,
    )
    report = report_of(up(1, versions=waiting), up(2, versions=waiting), down(3))
    assert any(step.startswith("start or remove n3:") for step in report.next_steps)
    assert not report_of(*(up(number, versions=waiting) for number in (1, 2, 3))).next_steps


def test_members_that_all_wait_for_a_command_are_named_if_their_code_differs():
    waiting = attrs.evolve(NEW, waiting_commands=("close",))
    dropping = attrs.evolve(waiting, code="ccc", machine_max=2)
    (step,) = report_of(up(1, versions=waiting), up(2, versions=dropping), up(3, versions=waiting)).next_steps
    assert ("n1, n3: bbb; n2: ccc" in step, "close" in step) == (True, True)


def test_a_member_that_lags_behind_the_listing_of_a_command_asks_for_no_restart():
    lagging = attrs.evolve(NEW, waiting_commands=("close",))
    assert not report_of(up(1, versions=NEW), up(2, versions=lagging), up(3, versions=NEW)).next_steps


def test_a_member_that_lacks_a_listed_command_is_named():
    lacking = attrs.evolve(OLD, missing_commands=("close",))
    report = report_of(up(1, versions=NEW), up(2, versions=lacking), up(3, versions=NEW))
    (step,) = report.next_steps
    assert (report.verdict, "missing on n2 (close)" in step) == ("healthy", True)
    assert not report_of(*(up(number, versions=lacking) for number in (1, 2, 3))).next_steps
