"""A running node doubts a large forward step of its own clock until the step has lasted."""

import random

import pytest

from replog.paxos.ballot import NodeId, Slot
from replog.paxos.effects import NoticeKind
from replog.paxos.membership import Membership
from replog.paxos.options import PaxosOptions
from replog.paxos.replication.log_time import LogTime
from replog.paxos.shared.outbox import Outbox
from tests.unit.paxos.build import FIVE, N1, N2, N3, N4, THREE, members

NOW_MS = 1_764_000_000_000
START_OF_2020_MS = 1_577_836_800_000
HOUR_MS = 3_600_000
DAY_MS = 24 * HOUR_MS
YEAR_MS = 365 * DAY_MS
ONE = Membership(1, (N1,))


class Cluster:
    """One ``LogTime`` for each member. Each hears the clocks that the others report, after ``delay_ms``."""

    def __init__(self, membership: Membership = THREE, offset_ms: int = 0, offset_max_s: float = 5.0) -> None:
        self.membership, self.options = membership, PaxosOptions(clock_offset_max_s=offset_max_s)
        self.now_s, self.stamp_ms, self.delay_ms = 100.0, 0, 0
        self.offsets = dict.fromkeys(membership.members, offset_ms)
        self.cut_off: set[NodeId] = set()
        self.nodes, self.states, self.peers, self.outboxes = {}, {}, {}, {}
        self.restart(*membership.members)
        self.run(1)
        self.stamp()

    @property
    def true_ms(self) -> int:
        return NOW_MS + round(self.now_s * 1000)

    def restart(self, *nodes: NodeId) -> None:
        for node in nodes:
            state, peers = members(self.membership, node)
            self.states[node], self.peers[node], self.outboxes[node] = state, peers, Outbox(node)
            time_ms = self.true_ms + self.offsets[node]
            self.nodes[node] = LogTime(self.options, self.outboxes[node], state, peers, self.now_s, time_ms)
            self.nodes[node].on_stamp(self.stamp_ms)

    def set_clocks(self, offset_ms: int, *nodes: NodeId) -> None:
        """Set the clocks of ``nodes``, or all clocks, and run a few rounds in no time."""
        self.offsets |= dict.fromkeys(nodes or self.offsets, offset_ms)
        self.run(0)

    def run(self, seconds: float, rounds: int = 4) -> None:
        for _ in range(rounds):
            self.now_s += seconds / rounds
            said = {node: one.tick(self.now_s, self.true_ms + self.offsets[node]) for node, one in self.nodes.items()}
            for node, one in self.nodes.items():
                for other in sorted(said.keys() - {node}):
                    if self.cut_off.isdisjoint((node, other)):
                        one.on_clock(self.peers[node][other], said[other] - self.delay_ms)
                one.judge()

    def stamp(self, leader: NodeId = N1) -> float:
        """Let ``leader`` stamp a batch. Return how many milliseconds the stamp is ahead of the true time."""
        self.stamp_ms = self.nodes[leader].next_stamp_ms()
        for node, one in self.nodes.items():
            if node not in self.cut_off:
                one.on_stamp(self.stamp_ms)
        return self.stamp_ms - self.true_ms

    def notices(self, node: NodeId = N1) -> list[NoticeKind]:
        return [notice.kind for notice in self.outboxes[node].notices]


def near(value_ms: float) -> object:
    return pytest.approx(value_ms, abs=20)


@pytest.mark.parametrize("membership", [THREE, FIVE, Membership(1, (N1, N2))])
def test_a_brief_step_of_all_clocks_is_reported_but_moves_neither_log_time_nor_elections(membership) -> None:
    cluster = Cluster(membership)
    cluster.set_clocks(YEAR_MS)
    cluster.run(2)
    for node, one in cluster.nodes.items():
        assert (one.is_astray, one.offset_ms, one.astray, one.is_ahead) == (True, near(YEAR_MS), set(), False)
        assert cluster.stamp(node) == near(0)
    cluster.set_clocks(0)
    assert cluster.stamp() == near(0)
    assert cluster.notices() == [NoticeKind.CLOCK_ASTRAY, NoticeKind.CLOCK_AGREES]


@pytest.mark.parametrize(
    ("membership", "offset_max_s", "limit_ms"),
    [(THREE, 5, 5_000), (THREE, 30 * 86_400, 30 * DAY_MS), (ONE, 5, 5_000), (ONE, 60, 60_000)],
)
@pytest.mark.parametrize("excess_ms", [0, 1])
def test_only_a_step_beyond_the_threshold_is_doubted(membership, offset_max_s, limit_ms, excess_ms) -> None:
    cluster = Cluster(membership, offset_max_s=offset_max_s)
    cluster.set_clocks(limit_ms + excess_ms)
    assert cluster.stamp() == (0 if excess_ms else limit_ms)


@pytest.mark.parametrize(
    ("membership", "step_ms", "wait_s"),
    [(THREE, 90 * DAY_MS, 77_760), (THREE, 60_000, 300), (ONE, 8 * HOUR_MS, 300), (ONE, DAY_MS, 864)],
)
def test_a_step_is_believed_after_a_hundredth_of_its_size_and_at_least_five_minutes(membership, step_ms, wait_s):
    cluster = Cluster(membership)
    cluster.set_clocks(step_ms)
    cluster.run(wait_s - 2)
    assert cluster.stamp() == near((wait_s - 2) * 100 if membership is ONE else 0)
    cluster.run(3)
    assert (cluster.stamp(), cluster.nodes[N1].is_astray) == (near(step_ms), False)


def test_the_durations_of_separate_steps_do_not_add_up() -> None:
    cluster = Cluster()
    for _ in range(3):
        cluster.set_clocks(8 * DAY_MS)
        cluster.run(6_000)
        assert cluster.stamp() == near(0)
        cluster.set_clocks(0)


@pytest.mark.parametrize(
    ("membership", "first_ms", "second_ms", "wait_s"),
    [(ONE, HOUR_MS, 8 * HOUR_MS, 300), (THREE, 90 * DAY_MS, 100 * DAY_MS, 86_400)],
)
def test_a_second_step_during_a_doubt_must_last_on_its_own(membership, first_ms, second_ms, wait_s) -> None:
    cluster = Cluster(membership)
    cluster.set_clocks(first_ms)
    cluster.run(0.8 * wait_s)
    cluster.set_clocks(second_ms)
    cluster.run(wait_s - 2)
    assert cluster.stamp() < 60_000
    cluster.run(3)
    assert cluster.stamp() == near(second_ms)


def test_small_corrections_do_not_prolong_a_doubt() -> None:
    cluster = Cluster()
    for number in range(8):
        cluster.set_clocks(8 * DAY_MS + number * 4_000)
        cluster.run(1_000)
    assert cluster.stamp() == near(8 * DAY_MS + 28_000)


def test_a_step_is_measured_from_log_time_and_not_from_the_clock_before() -> None:
    cluster = Cluster()
    cluster.set_clocks(-YEAR_MS)
    cluster.set_clocks(0)
    assert (cluster.stamp(), cluster.nodes[N1].is_astray) == (near(0), False)
    cluster.set_clocks(6 * DAY_MS, N1)
    cluster.set_clocks(12 * DAY_MS)
    cluster.restart(N2)
    cluster.run(1)
    assert cluster.stamp() == near(0)


def test_restarting_a_majority_accepts_a_step_and_restarting_a_minority_does_not() -> None:
    cluster = Cluster()
    cluster.set_clocks(YEAR_MS)
    cluster.restart(N3)
    cluster.run(1)
    assert [cluster.stamp(node) for node in (N1, N2, N3)] == [near(0)] * 3
    cluster.set_clocks(YEAR_MS + 4_000)  # n3 goes on believing its clock
    cluster.restart(N2)
    cluster.run(1)
    assert cluster.stamp() == near(YEAR_MS + 4_000)
    assert not any(one.is_astray for one in cluster.nodes.values())


@pytest.mark.parametrize("membership", [ONE, THREE])
def test_a_cluster_that_was_off_for_months_believes_its_clocks_at_once(membership) -> None:
    cluster = Cluster(membership)
    cluster.now_s += 90 * 86_400
    cluster.restart(*membership.members)
    cluster.run(0)
    assert (cluster.stamp(), cluster.notices()) == (near(0), [])


@pytest.mark.parametrize("membership", [ONE, THREE])
@pytest.mark.parametrize("start_ms", [1_000_000, START_OF_2020_MS - HOUR_MS, START_OF_2020_MS])
def test_nothing_is_doubted_while_log_time_is_before_2020(membership, start_ms) -> None:
    cluster = Cluster(membership, start_ms - NOW_MS)
    cluster.set_clocks(0)
    assert cluster.stamp() == near(0 if start_ms < START_OF_2020_MS else start_ms - NOW_MS)


def test_a_node_that_boots_in_1970_still_doubts_a_step_far_beyond_the_log() -> None:
    cluster = Cluster()
    cluster.offsets = dict.fromkeys(cluster.offsets, -NOW_MS)
    cluster.restart(N1, N2, N3)
    cluster.set_clocks(YEAR_MS)
    assert cluster.stamp() == near(0)


def test_the_network_delay_does_not_slow_log_time_during_a_doubt() -> None:
    cluster = Cluster()
    cluster.delay_ms = 10
    cluster.set_clocks(YEAR_MS)
    cluster.run(20, rounds=200)
    assert cluster.stamp() == pytest.approx(0, abs=30)


def test_a_node_without_a_quorum_reports_its_doubt_and_the_correction() -> None:
    cluster = Cluster()
    cluster.cut_off = {N1}
    cluster.run(10)
    cluster.set_clocks(YEAR_MS)
    assert (cluster.nodes[N1].offset_ms, cluster.notices()) == (near(YEAR_MS), [NoticeKind.CLOCK_ASTRAY])
    cluster.set_clocks(0)
    assert (cluster.nodes[N1].offset_ms, cluster.nodes[N1].is_astray) == (None, False)


def test_a_corrected_startup_clock_is_no_reason_to_believe_the_next_step() -> None:
    cluster = Cluster()
    cluster.cut_off = {N3}
    cluster.set_clocks(YEAR_MS)
    cluster.restart(N3)
    cluster.set_clocks(0)
    cluster.set_clocks(YEAR_MS)
    cluster.cut_off = set()
    cluster.restart(N2)
    cluster.run(1)
    assert cluster.stamp() == near(0)


def test_a_single_voter_that_is_an_hour_ahead_for_two_minutes_recovers_within_two_minutes() -> None:
    cluster = Cluster(ONE)
    cluster.set_clocks(HOUR_MS)
    cluster.run(120)
    assert cluster.stamp() == near(12_000)
    cluster.set_clocks(0)
    cluster.run(121)
    assert cluster.stamp() == near(0)


def test_a_single_voter_that_believed_a_wrong_hour_shows_log_time_ahead_for_ten_hours() -> None:
    cluster = Cluster(ONE)
    cluster.set_clocks(HOUR_MS)
    cluster.run(301)
    assert cluster.stamp() == near(HOUR_MS)
    cluster.set_clocks(0)
    assert (cluster.nodes[N1].ahead_ms, NoticeKind.LOG_TIME_AHEAD in cluster.notices()) == (near(HOUR_MS), True)
    cluster.run(9 * 3600)
    assert (cluster.stamp(), cluster.nodes[N1].ahead_ms) == (near(HOUR_MS / 10), near(HOUR_MS / 10))
    cluster.run(3601)
    assert (cluster.stamp(), cluster.nodes[N1].is_ahead) == (near(0), False)


def test_a_doubt_continues_when_the_node_becomes_the_only_voter() -> None:
    cluster = Cluster()
    cluster.set_clocks(YEAR_MS)
    cluster.cut_off = {N2, N3}
    cluster.states[N1].on_membership(Membership(2, (N1,)), Slot(1))
    cluster.run(10)
    assert cluster.stamp() == near(1_000)


def test_a_doubt_continues_when_the_only_voter_is_joined_by_a_learner_that_started_during_the_step() -> None:
    cluster = Cluster(Membership(1, (N1,), (N2,)))
    cluster.set_clocks(YEAR_MS)
    cluster.restart(N2)
    cluster.run(10)
    cluster.membership = Membership(2, (N1, N2))
    for node, state in cluster.states.items():
        state.on_membership(cluster.membership, Slot(1))
        cluster.peers[node].follow(cluster.membership)
    cluster.run(10)
    assert [cluster.stamp(node) for node in (N1, N2)] == [near(1_000)] * 2


def test_a_learner_doubts_a_step_too_and_does_not_count_towards_the_majority() -> None:
    cluster = Cluster(Membership(1, (N1, N2, N3), (N4,)))
    cluster.set_clocks(YEAR_MS)
    assert (cluster.nodes[N4].is_astray, cluster.nodes[N1].astray) == (True, set())
    cluster.restart(N3, N4)
    cluster.run(1)
    assert (cluster.stamp(), cluster.nodes[N1].astray) == (near(0), {N3, N4})


def test_a_node_that_believes_a_wrong_startup_clock_doubts_a_further_large_step() -> None:
    cluster = Cluster()
    cluster.set_clocks(YEAR_MS, N3)
    cluster.restart(N3)
    cluster.run(1)
    cluster.set_clocks(2 * YEAR_MS)
    cluster.restart(N2)
    cluster.run(1)
    assert cluster.stamp() == near(0)


def test_a_step_that_lasts_one_round_is_not_reported() -> None:
    cluster = Cluster()
    for offset_ms in (YEAR_MS, 0):
        cluster.offsets[N1] = offset_ms
        cluster.run(0.1, rounds=1)
    assert cluster.notices() == []


def test_peers_that_report_no_clock_do_not_confirm_a_doubted_step() -> None:
    cluster = Cluster()
    cluster.set_clocks(YEAR_MS)
    for peer in cluster.peers[N1].values():
        cluster.nodes[N1].on_clock(peer, 0)
    assert cluster.stamp() == near(0)


@pytest.mark.parametrize("seed", range(20))
def test_brief_steps_with_restarts_of_a_minority_never_move_log_time(seed: int) -> None:
    """The clocks step one by one, and to different times. Any node leads, and any minority is cut off."""
    draw = random.Random(seed)
    cluster = Cluster(draw.choice((THREE, FIVE)))
    nodes = list(cluster.nodes)
    minority = draw.sample(nodes, len(nodes) // 2)
    for _ in range(30):
        cluster.set_clocks(draw.choice((0, 2 * DAY_MS, YEAR_MS, 30 * YEAR_MS)), *draw.sample(nodes, draw.randint(1, 3)))
        cluster.restart(*(node for node in minority if draw.random() < 0.2))
        cluster.cut_off = set(draw.sample(nodes, draw.randint(0, len(minority))))
        cluster.run(draw.choice((0.5, 4, 50)))
        assert cluster.stamp(draw.choice([node for node in nodes if node not in cluster.cut_off])) == near(0)


class Rules:
    """The manual's rules for voters that share one time server, in absolute times and with a stamp at every moment."""

    def __init__(self, wall_ms: float, *, is_single: bool) -> None:
        self.is_single, self.threshold_ms = is_single, 5_000
        self.wall_ms = self.clock_ms = self.log_ms = wall_ms
        self.lasted_ms: float | None = None

    def restart(self) -> None:
        self.clock_ms, self.log_ms, self.lasted_ms = self.wall_ms, max(self.log_ms, self.wall_ms), None

    def advance(self, elapsed_ms: float, wall_ms: float) -> None:
        is_new_step = wall_ms - self.wall_ms - elapsed_ms > self.threshold_ms
        clock_ms = self.clock_ms + elapsed_ms
        log_ms = max(self.log_ms + 0.9 * elapsed_ms, clock_ms)
        self.lasted_ms = 0 if self.lasted_ms is None or is_new_step else self.lasted_ms + elapsed_ms
        is_large = wall_ms - log_ms > self.threshold_ms and log_ms >= START_OF_2020_MS
        if is_large and self.lasted_ms < max(300_000, (wall_ms - log_ms) / 100):
            self.clock_ms = min(wall_ms, clock_ms + elapsed_ms / 10) if self.is_single else log_ms
        else:
            is_slewing_back = self.is_single and clock_ms - wall_ms > self.threshold_ms
            self.clock_ms = max(wall_ms, clock_ms - elapsed_ms / 10) if is_slewing_back else wall_ms
            self.lasted_ms = None
        self.wall_ms, self.log_ms = wall_ms, max(self.log_ms + 0.9 * elapsed_ms, self.clock_ms)


@pytest.mark.parametrize("membership", [ONE, THREE, FIVE], ids=["one", "three", "five"])
@pytest.mark.parametrize("seed", range(8))
def test_log_time_follows_a_plain_model_of_the_rules(membership: Membership, seed: int) -> None:
    draw = random.Random(seed)
    cluster = Cluster(membership, draw.choice((0, 0, -7 * YEAR_MS)))
    rules = Rules(cluster.true_ms + cluster.offsets[N1], is_single=membership is ONE)
    for _ in range(40):
        step_ms = draw.choice((0, 0, 1, 1, 1, -1)) * draw.choice((3_100, HOUR_MS, 6 * DAY_MS, 9 * DAY_MS, YEAR_MS))
        if draw.random() < 0.2:
            step_ms = round(rules.log_ms - rules.wall_ms)
        cluster.set_clocks(cluster.offsets[N1] + step_ms)
        rules.advance(0, rules.wall_ms + step_ms)
        if draw.random() < 0.1:
            cluster.restart(*membership.members)
            cluster.run(0)
            rules.restart()
        for seconds in (0, draw.choice((1, 131, 311, 5_003, 200_003))):
            cluster.run(seconds, rounds=1)
            rules.advance(seconds * 1000, rules.wall_ms + seconds * 1000)
            assert cluster.stamp(draw.choice(membership.voters)) + cluster.true_ms == near(rules.log_ms)
