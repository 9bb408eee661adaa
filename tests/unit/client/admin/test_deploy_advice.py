"""During a deploy or an upgrade, the status says truly whether the cluster works, and names the node to restart."""

import attrs

from replog.apply.deploys.versions import NEWEST_CLUSTER_VERSION
from replog.cli.views.status_table import versions_line
from replog.client.admin.upgrade import upgrade_status_of
from replog.wire.status import NodeVersions
from tests.unit.cli.clusters import down, judge, up

LOGGED = NodeVersions(cluster_max=NEWEST_CLUSTER_VERSION, cluster_version=NEWEST_CLUSTER_VERSION)
OTHER = attrs.evolve(LOGGED, has_other_code=True)
REFUSED = attrs.evolve(OTHER, code_problem="the table rooms lacks the field size")
REFUSAL = f"its code does not fit the stored data, so it does not lead: {REFUSED.code_problem}"
OLD_RELEASE = NodeVersions(cluster_max=NEWEST_CLUSTER_VERSION - 1, cluster_version=NEWEST_CLUSTER_VERSION - 1)
NEW_RELEASE = attrs.evolve(OLD_RELEASE, cluster_max=NEWEST_CLUSTER_VERSION)


def report_of(*members):
    """Judge a cluster, whose ``upgrade status`` must give no advice that ``status`` lacks."""
    report = judge(members, voter_count=sum(member.is_voter for member in members))
    assert set(upgrade_status_of(report).next_steps) <= set(report.next_steps)
    return report


def test_a_rolling_deploy_is_healthy_and_names_the_voters_that_hold_it_back():
    report = report_of(up(1, versions=LOGGED), up(2, versions=LOGGED), up(3, versions=OTHER))
    (step,) = report.next_steps
    assert (report.verdict, report.can_write) == ("healthy", True)
    assert "To finish that deploy, restart n1, n2 with it" in step
    assert "To call it off, restart n3 " in step
    assert upgrade_status_of(report).next_steps == (step,)
    assert not report_of(*(up(number, versions=LOGGED) for number in (1, 2, 3))).next_steps


def test_only_a_running_voter_with_a_state_holds_a_deploy_back():
    witness = up(3, role="witness", digest="", versions=LOGGED)
    learner = up(4, role="learner", is_voter=False, versions=LOGGED)
    report = report_of(up(1, versions=LOGGED), up(2, versions=OTHER), witness, learner, down(5))
    assert "To finish that deploy, restart n1 with it" in report.next_steps[0]


def test_a_node_that_passes_queries_to_the_leader_is_named_and_is_no_fault():
    passing = attrs.evolve(OTHER, passes_queries=True)
    report = report_of(up(1, versions=LOGGED), up(2, versions=OTHER), up(3, versions=passing))
    assert report.verdict == "healthy"
    assert "queries go from n3 to the leader" in report.next_steps[-1]


def test_a_refused_node_degrades_the_cluster_with_its_whole_reason():
    report = report_of(up(1, versions=LOGGED), up(2, versions=LOGGED), up(3, versions=REFUSED, problem=REFUSAL))
    assert (report.verdict, report.can_write) == ("degraded", True)
    assert report.next_steps[0] == f"n3: {REFUSAL}."
    assert report.next_steps[1].startswith("restart n3 with the code that last led")


def test_a_cluster_whose_voters_are_all_refused_is_not_told_to_wait_for_an_election():
    voters = [up(number, role="follower", leader="", versions=REFUSED, problem=REFUSAL) for number in (1, 2, 3)]
    report = report_of(*voters)
    assert not report.can_write
    assert "n1 cannot lead with its code" in report.summary
    assert report.next_steps[-1].startswith("restart n1, n2, n3 with the code that last led")


def test_a_node_that_needs_a_snapshot_degrades_the_cluster_with_its_whole_reason():
    refuted = up(3, versions=attrs.evolve(LOGGED, is_refuted=True), problem="it needs a snapshot")
    report = report_of(up(1, versions=LOGGED), up(2, versions=LOGGED), refuted)
    assert (report.verdict, report.next_steps) == ("degraded", ("n3: it needs a snapshot.",))


def test_a_leader_of_the_previous_release_with_refused_code_does_not_look_healthy():
    refused = up(1, versions=attrs.evolve(OLD_RELEASE, code_problem="it does not fit"), problem="it does not fit")
    report = report_of(refused, up(2, versions=OLD_RELEASE), up(3, versions=OLD_RELEASE))
    assert (report.verdict, report.can_write) == ("degraded", False)
    assert report.next_steps[-1].startswith("restart n1 with the code that last led")
    assert "writes OK" not in report.summary


def test_a_rolling_upgrade_is_healthy_and_says_when_the_way_back_ends():
    report = report_of(up(1, versions=OLD_RELEASE), up(2, versions=OLD_RELEASE), up(3, versions=NEW_RELEASE))
    (step,) = report.next_steps
    assert report.verdict == "healthy"
    assert step.startswith("restart n1, n2 with the new release")
    assert "roll back to the old release only until a quorum of the voters runs the new one" in step
    assert upgrade_status_of(report).next_steps == (step,)


def test_an_old_node_of_a_raised_cluster_can_only_go_forward():
    (step,) = report_of(up(1, versions=LOGGED), up(2, versions=LOGGED), up(3, versions=OLD_RELEASE)).next_steps
    assert step.startswith("restart n3 with the new release")
    assert "cannot be rolled back" in step


def test_nodes_of_one_release_get_no_advice_to_upgrade():
    for versions in (OLD_RELEASE, NEW_RELEASE):
        assert not report_of(*(up(number, versions=versions) for number in (1, 2, 3))).next_steps


def test_an_index_build_is_not_called_a_migration():
    migrating = attrs.evolve(LOGGED, machine="app:App", machine_version=2, migrating_from=1, unready_indexes=("tags",))
    building = attrs.evolve(migrating, migrating_from=2)
    paused = attrs.evolve(building, migration_error="KeyError")
    assert "migration running" in versions_line(report_of(up(1, versions=migrating)))
    assert "index build running" in versions_line(report_of(up(1, versions=building)))
    assert "index build paused" in versions_line(report_of(up(1, versions=paused)))


def test_the_advice_names_every_index_that_is_yet_to_be_built_or_deleted():
    working = attrs.evolve(LOGGED, migrating_from=LOGGED.machine_version, unready_indexes=("tags", "old_tags"))
    (step,) = report_of(up(1, versions=working)).next_steps
    assert "building or deleting the index tags" in step
    assert "yet to build or delete old_tags" in step


def test_a_warning_that_several_nodes_share_is_shown_once():
    report = judge((up(1, warnings=("it rains.",)), up(2), up(3, warnings=("it rains.",))), voter_count=3)
    assert (report.verdict, report.next_steps) == ("healthy", ("n1, n3: it rains.",))
