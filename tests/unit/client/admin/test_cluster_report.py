"""The cluster's health verdict is never too optimistic, and always says what still works."""

from typing import Any

import attrs
import pytest

from replog.cli.cluster.catch_up_wait import is_near
from replog.cli.cluster.status import exit_code
from replog.cli.kit.exit_codes import ExitCode
from replog.client.admin.cluster_report import ClusterReport, MemberReport, lag_of
from replog.client.admin.upgrade import upgrade_status_of
from replog.wire.connection_byte_counters import HANGS
from replog.wire.status import NodeVersions
from tests.unit.cli.clusters import down, judge, up


def cluster_report(*members: MemberReport, voters: int = 3) -> ClusterReport:
    return judge(members, voter_count=voters)


def test_all_voters_up_is_healthy() -> None:
    """A cluster is healthy if all voters are up, one leads, and none is far behind."""
    report = cluster_report(up(1), up(2), up(3))
    assert (report.verdict, report.leader, report.can_write) == ("healthy", "n1", True)
    assert report.summary == "3 of 3 voters up, n1 leads, writes OK, survives 1 failure"
    assert report.next_steps == ()


def test_one_voter_down_is_degraded_but_writable() -> None:
    """A cluster with one voter down is degraded but writable, and the summary gives the remaining fault tolerance."""
    report = cluster_report(up(1), up(2), down(3))
    assert (report.verdict, report.can_write) == ("degraded", True)
    assert report.summary == "2 of 3 voters up, n1 leads, writes OK, one more failure stops writes"
    assert "n3 (refused)" in report.next_steps[0]
    assert "run `replog join DIR --address HOST:PORT --replace NODE`, never `replog init`" in report.next_steps[0]


def test_the_advice_for_a_hung_node_is_to_check_its_disk() -> None:
    """For a hung node, the advice is to check its disk, not to start or replace it. The disk may only be slow."""
    first, second = cluster_report(up(1), down(2), down(3, HANGS)).next_steps
    assert first.startswith("check n2 (refused). If a disk is lost")
    assert second.startswith(f"n3 {HANGS}: the process or its disk hangs. Check that disk")
    (only,) = cluster_report(up(1), up(2), down(3, HANGS)).next_steps
    assert only == second


def test_no_leader_is_reported_without_a_quorum() -> None:
    """Without a quorum the report names no leader, even if the old leader still claims to lead."""
    report = cluster_report(up(1), down(2), down(3, "timed out"))
    assert (report.verdict, report.leader, report.can_write) == ("no_quorum", None, False)
    assert report.summary.startswith("1 of 3 voters up, 2 needed: writes and linearizable reads stop")


def test_if_no_node_answers_the_first_advice_is_to_check_the_endpoints() -> None:
    """If no node answers, the first advice is to check the endpoints, which are the likeliest mistake."""
    report = cluster_report(down(1), down(2), down(3))
    assert report.verdict == "no_quorum"
    assert report.summary.endswith("nothing answers")
    assert report.next_steps[0].startswith("check the endpoints")


def test_a_node_that_refuses_the_client_is_not_reported_as_down() -> None:
    """Nodes that refuse the client are not reported as down, and a reason that they share is given once."""
    refused = [attrs.evolve(down(number, "it speaks TLS only"), is_refusing=True) for number in (1, 2, 3)]
    report = cluster_report(*refused)
    assert (report.verdict, report.can_write) == ("refused", False)
    assert report.summary == "3 of 3 voters cannot be queried from here, so it is unknown whether writes work"
    (step,) = report.next_steps
    assert step.startswith("n1 and n2 and n3 cannot be queried: it speaks TLS only; see ")
    assert cluster_report(refused[0], down(2), down(3)).verdict == "no_quorum", (
        "with the one that refuses it is none either"
    )
    assert cluster_report(up(1), up(2), refused[2]).summary.startswith("2 of 3 voters up, n1 leads, writes OK")


def test_a_quorum_without_a_leader_is_electing() -> None:
    """If all voters are up but none leads, the report says that writes wait for an election."""
    report = cluster_report(up(1, role="follower"), up(2), up(3))
    assert (report.verdict, report.leader, report.can_write) == ("degraded", None, False)
    assert report.summary == "3 of 3 voters up, electing a leader, writes wait"


def test_the_node_with_the_highest_ballot_is_reported_as_leader() -> None:
    """If a paused old leader still claims to lead, the numerically higher ballot decides."""
    report = cluster_report(up(1, ballot="9.n1"), up(2, role="leader", ballot="10.n2"), up(3, ballot="10.n2"))
    assert report.leader == "n2"


def test_an_abstaining_voter_does_not_count_towards_a_quorum() -> None:
    """A voter that abstains is up but does not count towards a quorum (P10)."""
    report = cluster_report(up(1), up(2), up(3, is_voting=False, problem="promise damaged"))
    assert report.verdict == "degraded"
    assert "2 of 3 voters up" in report.summary
    assert "n3 does not vote" in report.summary
    assert report.next_steps == (
        "n3 has stopped voting: promise damaged; stop it and run `replog rejoin` on its directory.",
    )


def test_a_suspected_disk_rollback_is_not_reported_as_damage_or_a_lost_link() -> None:
    """A node that a peer suspects of a disk rollback gets its own advice, and no missing link is reported.

    Its disk may be intact, so even a single voter is not sent to recovery. The node ignores its peers on purpose.
    """
    doubted: dict[str, Any] = {"is_voting": False, "is_doubted": True, "problem": "n9 heard more", "leader": ""}
    step = (
        "has stopped voting: n9 heard more; restore its connection to that peer, or run `replog rejoin` if the peer "
        'is gone; see "a disk was rolled back" in docs/operate/troubleshooting.md.'
    )
    assert cluster_report(up(1, role="follower", **doubted), voters=1).next_steps == (f"n1 {step}",)
    links = {"n1": "it does not answer", "n2": ""}
    report = cluster_report(up(1), up(2, links={"n1": "", "n3": "it does not answer"}), up(3, links=links, **doubted))
    assert (report.gaps, report.next_steps) == ((), (f"n3 {step}",))
    assert report.summary == "2 of 3 voters up, n1 leads, writes OK, one more failure stops writes, n3 does not vote"


def test_a_learner_is_not_counted_as_a_voter() -> None:
    """A learner does not change the number of voters."""
    learner = up(4, role="learner", is_voter=False)
    assert cluster_report(up(1), up(2), up(3), learner).verdict == "healthy"
    assert cluster_report(up(1), up(2), down(3), learner).summary.startswith("2 of 3 voters up")


def test_a_voter_that_lags_far_behind_degrades_the_cluster() -> None:
    """A voter that lags far behind degrades the cluster, even though all voters are up."""
    report = cluster_report(up(1), up(2), up(3, applied_through=4_311))
    assert report.verdict == "degraded"
    assert "n3 is 1,200,000 slots behind" in report.summary


def test_lag_is_measured_from_the_highest_chosen_slot() -> None:
    """Lag is measured from the highest slot that any node knows to be chosen, not from the node's own."""
    late = up(3, chosen_through=100, applied_through=100)
    assert lag_of(late, [up(1), up(2), late]) == 1_204_211


def test_a_leader_with_a_full_disk_refuses_writes() -> None:
    """With a full disk on the leader, reads work, writes are refused, and the advice is to free space."""
    report = cluster_report(up(1, is_storage_full=True), up(2), up(3))
    assert (report.verdict, report.can_write) == ("degraded", False)
    assert "n1 leads, its disk is full: writes refused, reads OK" in report.summary
    assert "free some disk space" in report.next_steps[0]


def test_a_log_at_its_quota_is_not_reported_as_a_full_disk() -> None:
    """A log at its quota is not reported as a full disk. If a member is down, the advice is to bring it back."""
    full = {"is_storage_full": True, "is_quota_full": True}
    report = cluster_report(up(1, **full), up(2), up(3))
    assert "n1 leads, its log has reached `[log] bytes_max`: writes refused, reads OK" in report.summary
    assert report.next_steps == ("n1's log has reached `[log] bytes_max`: raise it.",)
    step = cluster_report(up(1), down(2), up(3, **full)).next_steps[-1]
    assert step.startswith("n3's log has reached `[log] bytes_max`: bring back n2, ")


def test_exhausted_address_space_is_not_reported_as_a_full_disk() -> None:
    """Exhausted address space for the state's memory map is not reported as a full disk."""
    report = cluster_report(up(1, is_storage_full=True, is_address_space_full=True), up(2), up(3))
    assert "n1 leads, its address space is used up: writes refused, reads OK" in report.summary
    assert report.next_steps == (
        "n1's address space is used up: lift its limit (LimitAS, ulimit -v), then start it again.",
    )


def test_a_voter_with_a_stalled_disk_does_not_count_towards_a_quorum() -> None:
    """A voter with a stalled disk answers but cannot accept, so it does not count towards a quorum."""
    report = cluster_report(up(1), up(2), up(3, is_disk_stalled=True))
    assert (report.can_write, report.failures_survived) == (True, 0)
    report = cluster_report(up(1), down(2), up(3, is_disk_stalled=True))
    assert (report.verdict, report.can_write) == ("no_quorum", False)
    assert "n3 waits for its disk" in report.summary
    assert "check the disk of n3: the cluster resumes when that disk responds." in report.next_steps


def test_a_voter_that_needs_a_snapshot_does_not_count_towards_a_quorum() -> None:
    """A voter that needs a snapshot accepts nothing new, so it does not count towards a quorum."""
    behind = up(3, is_left_behind=True, chosen_through=7, applied_through=7)
    report = cluster_report(up(1), up(2), behind)
    assert (report.verdict, report.can_write, report.failures_survived) == ("degraded", True, 0)
    assert "n3 is too far behind to vote (1,204,304 slots)" in report.summary
    report = cluster_report(up(1), down(2), behind)
    assert (report.verdict, report.can_write) == ("no_quorum", False)
    assert "n3 is too far behind to vote" in report.summary


def test_an_abstaining_voter_is_advised_to_rejoin_only_with_a_quorum() -> None:
    """An abstaining voter is advised to rejoin only if the others form a quorum, which rejoining needs."""
    silent = up(3, is_voting=False, problem="its disk was rolled back")
    assert "`replog rejoin`" in cluster_report(up(1), up(2), silent).next_steps[-1]
    assert "bring back the others first" in cluster_report(up(1), down(2), silent).next_steps[-1]
    second = up(2, is_voting=False, problem="its journal is damaged")
    for first in (up(1), down(1)):
        step = cluster_report(first, second, silent).next_steps[-1]
        assert step.endswith("; too few voters with intact disks are left: see `replog recover survey`.")
    alone = up(1, is_voting=False, problem="its disk was rolled back")
    assert (
        cluster_report(alone, voters=1).next_steps[-1]
        == "n1 has stopped voting: its disk was rolled back; see `replog recover survey`."
    )


def test_set_address_is_advised_for_an_unreachable_node_that_peers_hear() -> None:
    """If peers hear a node that is unreachable at its recorded address, the advice is ``member set-address``."""
    report = cluster_report(up(1, links={"n2": "", "n3": ""}), up(2, links={"n1": "", "n3": ""}), down(3))
    assert "`replog member set-address n3=HOST:PORT`" in report.next_steps[-1]


def test_a_leader_unreachable_only_by_the_client_is_a_network_problem() -> None:
    """If followers hear a leader that only the client cannot reach, the report blames the network.

    It reports neither an election nor a lost disk.
    """
    followers = [up(number, links={"n1": "", other: ""}) for number, other in ((2, "n3"), (3, "n2"))]
    report = cluster_report(down(1, "timed out"), *followers)
    assert (report.verdict, report.can_write) == ("degraded", False)
    assert report.summary == "2 of 3 voters reached, n1 leads, according to n2 and n3, and can't be reached from here"
    (step,) = report.next_steps
    assert step.startswith(
        "n1 runs, since n2 and n3 hear it, and can't be reached from here (timed out): check the network"
    )
    unheard = [up(number, links={"n1": "timed out", other: ""}) for number, other in ((2, "n3"), (3, "n2"))]
    assert "electing a leader" in cluster_report(down(1), *unheard).summary


def test_a_quorum_unreachable_only_by_the_client_gives_the_hidden_verdict() -> None:
    """The verdict is ``hidden`` if only one node is reachable and that node hears a quorum."""
    report = cluster_report(down(1), up(2, links={"n1": "", "n3": ""}), down(3))
    assert (report.verdict, exit_code(report)) == ("hidden", ExitCode.UNREACHABLE)
    assert report.summary == "2 of 3 voters cannot be queried from here, n1 leads, according to n2"
    assert len(report.next_steps) == 2
    assert cluster_report(down(1), up(2, links={"n1": "", "n3": "x"}), down(3), voters=5).verdict == "no_quorum"
    leader = cluster_report(up(1, links={"n2": "", "n3": ""}), down(2), down(3))
    assert leader.summary == "2 of 3 voters cannot be queried from here, n1 leads, according to itself"


def test_no_failure_is_tolerated_if_no_successor_could_take_writes() -> None:
    """If every other voter is full or a witness, no successor could take writes, so no failure is tolerated."""
    report = cluster_report(up(1), up(2, is_storage_full=True), up(3, is_storage_full=True))
    assert (report.can_write, report.failures_survived) == (True, 0)
    assert "one more failure stops writes" in report.summary
    assert cluster_report(up(1), up(2, is_storage_full=True), up(3)).failures_survived == 1
    assert cluster_report(up(1), up(2, is_storage_full=True), up(3, role="witness")).failures_survived == 0


def test_different_digests_at_one_slot_are_reported_as_divergence() -> None:
    """Different digests at the same slot are reported as divergence. Digests at different slots are not compared."""
    same = cluster_report(up(1, digest="aa"), up(2, digest="bb", applied_through=1_204_311), up(3, digest="cc"))
    assert (same.verdict, exit_code(same)) == ("contradicted", ExitCode.BUG)
    assert "n1 and n2 have different states at slot 1,204,311" in same.summary
    assert '"a replica diverged"' in same.next_steps[0]
    odd = cluster_report(
        *(up(node, digest=digest, applied_through=9) for node, digest in ((1, "aa"), (2, "bb"), (3, "aa")))
    )
    assert "n2 has another state than n1 and n3 at slot 9" in odd.summary
    assert (odd.verdict, exit_code(odd)) == ("degraded", ExitCode.OK)
    assert "the divergent node exits" in odd.next_steps[0]
    torn = cluster_report(
        *(up(node, digest=digest, applied_through=9) for node, digest in ((1, "aa"), (2, "bb"), (3, "cc")))
    )
    alone = cluster_report(up(1, digest="aa", applied_through=9), up(2, digest="bb", applied_through=9), down(3))
    for without_majority in (torn, alone):
        assert exit_code(without_majority) == ExitCode.BUG
        assert any("no node exits by itself" in step for step in without_majority.next_steps)
        assert not any("the divergent node exits" in step for step in without_majority.next_steps)
    assert "Check again" in same.next_steps[0], "the third may agree with one of them"
    assert "pause the clients" not in same.next_steps[0]
    apart = cluster_report(up(1, digest="aa"), up(2, digest="bb"), up(3, digest="bb"))
    assert apart.verdict == "healthy"


def test_endpoints_of_two_different_clusters_are_reported() -> None:
    """The report says so if the addresses belong to two different clusters."""
    report = cluster_report(up(1), up(2), up(3, cluster_id="ff" * 16))
    assert (report.verdict, report.failures_survived) == ("degraded", 0)
    assert report.summary == (
        "2 of 3 voters up, n1 leads, writes OK, one more failure stops writes, "
        "another cluster answers at 10.0.0.3:7101: the addresses belong to 2 different clusters"
    )
    assert "a member's address is wrong" in report.next_steps[0]


def test_a_node_of_another_cluster_counts_for_neither_quorum_nor_lag() -> None:
    """A node of another cluster counts for neither quorum nor lag, whatever its id and its chosen slot."""
    stranger = up(3, cluster_id="ff" * 16, role="leader", ballot="99.n3", chosen_through=9_999_999)
    report = cluster_report(up(1), down(2), stranger)
    assert (report.verdict, report.leader) == ("no_quorum", None)
    assert lag_of(up(1), report.members) == 0


def voter_report(node: int, *others: int, deaf: dict[int, str] | None = None, **changes: Any) -> MemberReport:
    """Return the report of a voter that hears ``others``. ``deaf`` maps each unheard peer to the reason."""
    links = dict.fromkeys((f"n{other}" for other in others), "")
    return up(node, links=links | {f"n{other}": why for other, why in (deaf or {}).items()}, **changes)


def test_a_missing_link_is_reported_and_lowers_fault_tolerance() -> None:
    """A missing link is named, and it lowers the fault tolerance: if n2 fails, n1 and n3 form no quorum."""
    report = cluster_report(
        voter_report(1, 2, deaf={3: "connection refused"}),
        voter_report(2, 1, 3),
        voter_report(3, 2, deaf={1: "not connected yet"}),
    )
    assert (report.verdict, report.can_write, report.failures_survived) == ("degraded", True, 0)
    assert report.summary == (
        "3 of 3 voters up, n1 leads, writes OK, one more failure stops writes, n1 and n3 do not hear each other"
    )
    assert report.next_steps == (
        "n1 and n3 do not hear each other: connection refused; not connected yet; "
        'see "two nodes cannot connect" in docs/operate/troubleshooting.md.',
    )


def test_one_missing_link_among_five_voters_keeps_the_fault_tolerance() -> None:
    """With five voters, one missing link leaves the fault tolerance unchanged but still degrades the cluster."""
    report = cluster_report(voter_report(1, deaf={2: "timed out"}), *(up(node) for node in range(2, 6)), voters=5)
    assert (report.verdict, report.failures_survived) == ("degraded", 2)
    assert report.summary.endswith("survives 2 failures, n1 does not hear n2")


def test_a_node_cut_off_from_all_peers_is_reported_once() -> None:
    """A reachable node that is cut off from all peers is reported once, and does not add fault tolerance."""
    alone = {1: "not connected yet", 2: "not connected yet"}
    refusal = "n3 has another incarnation."
    report = cluster_report(
        voter_report(1, 2, deaf={3: refusal}),
        voter_report(2, 1, deaf={3: refusal}),
        voter_report(3, deaf=alone, leader="", ballot="0.n0", applied_through=0),
    )
    assert report.summary.startswith("3 of 3 voters up, n1 leads, writes OK, one more failure stops writes")
    assert "n3 is cut off from n1 and n2" in report.summary
    assert "does not hear" not in report.summary
    assert report.next_steps[0].startswith("n3 is cut off from n1 and n2: n3 has another incarnation; not connected")


def test_voters_that_cannot_reach_each_other_are_not_a_quorum() -> None:
    """Voters that the client reaches but that do not hear each other are no quorum."""
    report = cluster_report(
        voter_report(1, deaf={2: "x", 3: "x"}), voter_report(2, deaf={1: "x", 3: "x"}), voter_report(3, deaf={1: "x"})
    )
    assert (report.verdict, report.leader, report.can_write, report.failures_survived) == ("no_quorum", None, False, -1)
    assert report.summary.startswith("3 of 3 voters up, none of which hears another: writes and linearizable")
    assert "n1 and n2 do not hear each other" in report.summary


def test_writes_wait_unless_a_quorum_follows_the_leader() -> None:
    """Writes wait unless a quorum follows the leader. A voter that follows another node is named."""
    report = cluster_report(up(1), up(2, leader=""), up(3, leader=""))
    assert (report.verdict, report.can_write) == ("degraded", False)
    assert "n1 leads, but 1 of 2 needed follow it: writes wait" in report.summary
    report = cluster_report(up(1), up(2), up(3, leader="n2"))
    assert (report.verdict, report.can_write) == ("degraded", True)
    assert "n3 follows n2" in report.summary


def test_a_node_fetching_a_snapshot_need_not_know_the_leader() -> None:
    """A node that is fetching a snapshot may know no leader, but is still reported if it follows another node.

    On a slow link, the leader's messages queue behind the snapshot.
    """
    assert cluster_report(up(1), up(2), up(3, leader="", is_fetching=True)).verdict == "healthy"
    assert "n3 follows n2" in cluster_report(up(1), up(2), up(3, leader="n2", is_fetching=True)).summary


def test_a_small_lag_is_reported_if_the_node_is_not_catching_up() -> None:
    """Even a small lag is reported if the node is not catching up."""
    report = cluster_report(up(1), up(2), up(3, applied_through=1_204_069, is_stuck=True))
    assert report.verdict == "degraded"
    assert "n3 is 242 slots behind and not catching up" in report.summary
    assert cluster_report(up(1), up(2), up(3, applied_through=1_204_069)).verdict == "healthy"


def test_writes_wait_if_the_leader_applies_nothing() -> None:
    """Writes wait if the leader applies nothing, as when it has lost its state and cannot fetch one."""
    report = cluster_report(up(1, applied_through=0, is_stuck=True), up(2), up(3))
    assert (report.verdict, report.can_write) == ("degraded", False)
    assert "n1 leads, and applies nothing: writes wait" in report.summary


def test_five_voters_tolerate_two_failures() -> None:
    """The fault tolerance is the number of live voters beyond a quorum."""
    assert "survives 2 failures" in cluster_report(*(up(node) for node in range(1, 6)), voters=5).summary
    assert "survives 1 failure" in cluster_report(*(up(node) for node in range(1, 5)), down(5), voters=5).summary


def test_states_without_a_majority_give_the_contradicted_verdict() -> None:
    """If no state has a majority, the verdict is ``contradicted``: writes go on, but no answer can be trusted."""
    report = cluster_report(
        *(up(node, is_contradicted=True, problem="its state differs from n9's") for node in (1, 2, 3))
    )
    assert (report.verdict, report.can_write) == ("contradicted", True)
    assert "n1 and n2 and n3 cannot tell which state is correct: no answer can be trusted" in report.summary
    assert "the replicas contradict" in report.next_steps[0]
    assert exit_code(report) == ExitCode.BUG


def test_two_diverged_states_are_reported_with_or_without_a_quorum() -> None:
    """The verdict is ``contradicted`` with a quorum and ``no_quorum`` without one, which still reports the conflict."""
    report = cluster_report(up(1, is_contradicted=True), up(2, is_contradicted=True), down(3))
    assert (report.verdict, exit_code(report)) == ("contradicted", ExitCode.BUG)
    alone = cluster_report(up(1, is_contradicted=True), down(2), down(3))
    assert (alone.verdict, exit_code(alone)) == ("no_quorum", ExitCode.UNREACHABLE)
    assert alone.summary.endswith("n1 cannot tell which state is correct: no answer can be trusted")
    assert "the replicas contradict" in alone.next_steps[0]


def test_a_wrong_clock_is_reported_and_the_exit_code_stays_ok() -> None:
    """The report names the node with the wrong clock and gives advice. The exit code stays OK."""
    report = cluster_report(up(1), up(2, is_clock_right=False, problem="its clock is 10.0 y ahead"), up(3))
    assert (report.verdict, exit_code(report)) == ("degraded", ExitCode.OK)
    assert "n2: its clock is 10.0 y ahead" in report.summary
    assert 'see "a clock is wrong"' in report.next_steps[0]


@pytest.mark.parametrize(
    ("count", "offset_ms", "wait", "restarted"),
    [(3, 90 * 86_400_000, "21.6 h", "that majority"), (1, 8 * 3_600_000, "5.0 min", "the voter")],
)
def test_the_advice_for_a_doubted_step_fits_a_right_and_a_wrong_clock(count, offset_ms, wait, restarted) -> None:
    members = [up(number + 1, is_clock_right=False, clock_offset_ms=offset_ms) for number in range(count)]
    report = cluster_report(*members, voters=count)
    (step,) = report.next_steps
    assert report.verdict == "degraded"
    assert step.startswith("check the clocks before you restart any node")
    assert "If the time is wrong, correct it" in step
    assert f"within {wait}, or at once when you restart {restarted}" in step


def test_a_clock_that_is_not_doubted_gets_no_advice_to_wait_or_restart() -> None:
    hour_ahead = {"is_clock_right": False, "clock_offset_ms": 3_600_000}
    assert cluster_report(up(1), up(2, **hour_ahead), up(3)).next_steps[0].startswith("correct the clocks")
    beside_learner = cluster_report(up(1), up(2, is_voter=False, **hour_ahead), voters=1)
    assert beside_learner.next_steps[0].startswith("correct the clocks")


def test_a_single_node_whose_clock_went_back_is_told_when_log_time_recovers() -> None:
    member = up(1, is_clock_right=False, clock_offset_ms=-3_600_000, log_time_ahead_ms=3_600_000)
    (step,) = cluster_report(member, voters=1).next_steps
    assert "if the clocks are correct now, they catch up in about 10.0 h. Otherwise correct them" in step


def test_log_time_ahead_of_the_clocks_is_reported_as_harmless() -> None:
    """Log time that is ahead of the clocks is harmless, and the report says when the clocks will catch up."""
    report = cluster_report(*[up(number, log_time_ahead_ms=2 * 3_600_000) for number in (1, 2, 3)])
    assert report.verdict == "healthy"
    (step,) = report.next_steps
    assert step.startswith("log time is 2.0 h ahead of the clocks")
    assert "they catch up in about 20.0 h" in step


def test_ballots_are_compared_by_configuration_epoch_first() -> None:
    """Among self-declared leaders, the newest configuration epoch wins. An unparsable ballot ranks lowest."""
    report = cluster_report(
        up(1, ballot="v2/1.n1"), up(2, role="leader", ballot="v3/1.n2"), up(3, role="leader", ballot="odd")
    )
    assert report.leader == "n2"


def test_a_followers_quorum_flag_decides_between_hidden_and_no_quorum() -> None:
    """After an address change, the only node that answers may hear no voter but the leader."""
    links = {"n1": "", "n3": "x", "n4": "x", "n5": "x"}
    others = [down(number) for number in (1, 3, 4, 5)]
    assert cluster_report(up(2, links=links, has_quorum=True), *others, voters=5).verdict == "hidden"
    assert cluster_report(up(2, links=links, has_quorum=False), *others, voters=5).verdict == "no_quorum"


def test_replacing_a_node_is_not_advised_without_a_quorum() -> None:
    (step,) = cluster_report(up(1), down(2), down(3)).next_steps
    assert "`replog join --replace` needs a quorum" in step


def test_upgrade_status_has_the_latest_call_of_each_client_version_on_any_node() -> None:
    seen = ({3: 1.0, 1: 900.0}, {2: 700.0, 3: 0.5}, {2: 4.0})
    nodes = (NodeVersions(machine_max=3, machine_version=3, client_versions=one) for one in seen)
    status = upgrade_status_of(cluster_report(*(attrs.evolve(up(n), versions=one) for n, one in enumerate(nodes, 1))))
    assert status is not None
    assert list(status.client_versions.items()) == [(1, 900.0), (2, 4.0), (3, 0.5)]
    assert [step.partition(" before")[0] for step in status.next_steps] == ["upgrade the clients of version 2"]


def test_the_advice_for_a_full_disk_gives_needed_and_reclaimable_space() -> None:
    mib = 2**20
    fetching = up(3, is_storage_full=True, is_fetching=True, fetched_bytes=100 * mib, disk_free_bytes=20 * mib)
    steps = " ".join(cluster_report(up(1, live_state_bytes=500 * mib), up(2), fetching).next_steps)
    assert "n3 needs about 380 MiB more" in steps
    steps = " ".join(cluster_report(up(1), up(2), up(3, is_storage_full=True, free_page_bytes=280 * mib)).next_steps)
    assert "`replog compact` to return 280 MiB on n3" in steps


def test_a_voter_that_is_catching_up_is_named_and_the_exit_code_stays_0() -> None:
    late = attrs.evolve(up(3), is_catching_up=True)
    report = cluster_report(up(1), up(2), late)
    assert (report.verdict, exit_code(report)) == ("degraded", ExitCode.OK)
    assert "n3 is catching up" in report.summary
    assert report.next_steps[0].startswith("wait for n3")
    assert not is_near(late, report)
    assert cluster_report(up(1), up(2), attrs.evolve(late, is_catching_up=False)).verdict == "healthy"
    learner = attrs.evolve(late, is_voter=False)
    assert cluster_report(up(1), up(2), learner, voters=2).verdict == "healthy"
    assert is_near(learner, report)


def test_voters_in_the_same_long_slot_are_healthy() -> None:
    busy = [attrs.evolve(up(number), is_catching_up=True, applied_through=1_204_300) for number in (1, 2, 3)]
    assert cluster_report(*busy).verdict == "healthy"
    assert cluster_report(*busy[:2], attrs.evolve(up(3), role="witness")).verdict == "healthy"


def test_the_first_node_of_a_new_cluster_asks_for_the_others() -> None:
    first = attrs.evolve(up(1), role="follower", leader=None, chosen_through=0, applied_through=0)
    for node in first, attrs.evolve(first, is_voting=False, awaited_peers=("n2", "n3")):
        report = cluster_report(node, down(2), down(3))
        assert (report.verdict, report.summary[:16]) == ("no_quorum", "1 of 3 voters up")
        (step,) = report.next_steps
        assert step.startswith("start n2 and n3")
    for node in attrs.evolve(first, chosen_through=1), attrs.evolve(first, is_voting=False):
        assert "If a disk is lost" in cluster_report(node, down(2), down(3)).next_steps[0]
