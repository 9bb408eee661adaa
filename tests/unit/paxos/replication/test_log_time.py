"""Log time follows a quorum's clocks, cannot be moved by a minority, and never decreases (P11)."""

import itertools

import pytest

from replog.paxos.ballot import NodeId, Slot
from replog.paxos.effects import NoticeKind
from replog.paxos.membership import Membership
from replog.paxos.options import PaxosOptions
from replog.paxos.replication.log_time import LogTime
from replog.paxos.shared.outbox import Outbox
from replog.paxos.values import NO_OP, Batch, encode_value, stamp_of
from tests.unit.paxos.build import FIVE, N1, N2, N3, N4, N5, THREE, members

NOW_MS = 1_764_000_000_000
HOUR_MS = 3_600_000
YEARS_MS = 10 * 365 * 24 * HOUR_MS
ONE = Membership(1, (N1,))


class LogTimeHarness:
    """The ``LogTime`` of n1, with a manual monotonic clock and a wall clock offset for each node."""

    def __init__(self, membership: Membership = THREE, offsets: dict[NodeId, int] | None = None) -> None:
        self.now_s = 100.0
        self.offsets = dict.fromkeys(membership.members, 0) | (offsets or {})
        self.turn = Outbox(N1)
        self.local_state, self.peers = members(membership)
        self.role = LogTime(PaxosOptions(), self.turn, self.local_state, self.peers, self.now_s, self.wall_ms(N1))
        self.hear(*self.offsets)

    def true_ms(self) -> int:
        return NOW_MS + int(self.now_s * 1000)

    def wall_ms(self, node: NodeId) -> int:
        return self.true_ms() + self.offsets[node]

    def hear(self, *nodes: NodeId) -> None:
        for node in nodes:
            if node != N1:
                self.role.on_clock(self.peers[node], self.wall_ms(node))

    def pass_time(self, seconds: float, *, is_heard: bool = True) -> None:
        self.now_s += seconds
        self.role.tick(self.now_s, self.wall_ms(N1))
        self.hear(*(self.offsets if is_heard else ()))

    def ahead_ms(self) -> int:
        """Return how far the next timestamp is ahead of the true time."""
        return self.role.next_stamp_ms() - self.true_ms()

    def told(self) -> list[NoticeKind]:
        for _ in range(2):
            self.role.judge()
        kinds = [notice.kind for notice in self.turn.notices]
        self.turn.clear()
        return kinds


@pytest.mark.parametrize("wrong_ms", [-YEARS_MS, -HOUR_MS, HOUR_MS, YEARS_MS])
@pytest.mark.parametrize("wrong", [N1, N2, N3])
def test_one_wrong_clock_of_three_does_not_move_log_time(wrong: NodeId, wrong_ms: int) -> None:
    """One wrong clock of three does not move log time, whether it is the leader's or a follower's, ahead or behind."""
    harness = LogTimeHarness(offsets={wrong: wrong_ms})
    for _ in range(5):
        assert harness.ahead_ms() == 0
        harness.pass_time(1)


@pytest.mark.parametrize("wrong", list(itertools.combinations((N1, N2, N3, N4, N5), 2)))
@pytest.mark.parametrize("signs", [(1, 1), (1, -1), (-1, -1)])
def test_two_wrong_clocks_of_five_do_not_move_log_time(wrong: tuple[NodeId, NodeId], signs: tuple[int, int]) -> None:
    """No pair of wrong clocks among five moves log time."""
    harness = LogTimeHarness(FIVE, {node: sign * YEARS_MS for node, sign in zip(wrong, signs, strict=True)})
    assert harness.ahead_ms() == 0


@pytest.mark.parametrize("wrong_ms", [-HOUR_MS, HOUR_MS])
def test_a_quorum_of_two_clocks_gives_the_earlier_time(wrong_ms: int) -> None:
    """A quorum of two clocks gives the earlier time, because only one of them has reached the later time."""
    harness = LogTimeHarness(Membership(1, (N1, N2)), {N2: wrong_ms})
    assert harness.ahead_ms() == min(0, wrong_ms)


def test_log_time_ignores_a_jump_of_the_leaders_clock() -> None:
    """The leader's clock jumps ten years ahead for a second. Following it would expire sessions and deadlines."""
    harness = LogTimeHarness()
    assert harness.ahead_ms() == 0
    harness.offsets[N1] = YEARS_MS
    harness.pass_time(1)
    assert harness.ahead_ms() == 0
    harness.offsets[N1] = 0
    harness.pass_time(1)
    assert harness.ahead_ms() == 0


def test_log_time_follows_a_jump_of_a_quorums_clocks_immediately() -> None:
    """Log time jumps with a quorum's clocks, as needed when they are corrected from a time before 2020."""
    harness = LogTimeHarness(offsets=dict.fromkeys((N1, N2, N3), -YEARS_MS))
    assert harness.ahead_ms() == -YEARS_MS
    harness.offsets = {N1: 0, N2: 0, N3: -YEARS_MS}
    harness.pass_time(0.1)
    assert harness.ahead_ms() == 0


def test_log_time_advances_with_the_monotonic_clock_without_replies() -> None:
    """Without replies, log time advances with the monotonic clock. Old clock readings are not trusted."""
    harness = LogTimeHarness(offsets={N1: YEARS_MS})
    harness.role.next_stamp_ms()
    harness.pass_time(30, is_heard=False)
    assert harness.ahead_ms() == 0


def test_timestamps_never_decrease() -> None:
    """Timestamps never decrease, even if all clocks jump back and forth by years."""
    harness = LogTimeHarness()
    stamps = []
    for offset_ms in (0, -HOUR_MS, YEARS_MS, -YEARS_MS, 0):
        harness.offsets = dict.fromkeys((N1, N2, N3), offset_ms)
        harness.pass_time(0.5)
        stamps += [harness.role.next_stamp_ms(), harness.role.next_stamp_ms()]
    assert stamps == sorted(stamps)


def test_log_time_that_is_ahead_advances_at_ninety_percent_speed() -> None:
    """Log time that is ahead of the clocks advances at 90% speed, so it never goes back and timeouts still expire."""
    harness = LogTimeHarness()
    harness.role.on_stamp(harness.true_ms() + YEARS_MS)
    first = harness.role.next_stamp_ms()
    harness.pass_time(3600)
    assert harness.role.next_stamp_ms() - first == 0.9 * HOUR_MS
    for _ in range(3000):
        harness.pass_time(0.0005)
        last = harness.role.next_stamp_ms()
    assert 1300 < last - first - 0.9 * HOUR_MS < 1360


def test_log_time_that_is_ahead_converges_to_the_clocks() -> None:
    """At 90% speed, log time loses a lead of ten seconds in a hundred seconds."""
    harness = LogTimeHarness()
    harness.role.on_stamp(harness.true_ms() + 10_000)
    harness.pass_time(99)
    assert 0 < harness.ahead_ms() <= 101
    harness.pass_time(2)
    assert harness.ahead_ms() == 0


def test_a_single_voter_follows_a_large_clock_jump_slowly() -> None:
    """A single voter follows a small clock step immediately, but a large jump only at six minutes an hour.

    No other clock can confirm the jump.
    """
    harness = LogTimeHarness(ONE)
    harness.offsets[N1] = 3_000
    harness.pass_time(1)
    assert harness.ahead_ms() == 3_000
    harness.offsets[N1] = YEARS_MS
    for _ in range(3600):
        harness.pass_time(1)
    assert harness.ahead_ms() == pytest.approx(3_000 + HOUR_MS / 10, abs=5)
    assert harness.told() == [NoticeKind.CLOCK_ASTRAY]


def test_a_single_voter_trusts_its_clock_at_startup() -> None:
    """A single voter trusts its clock at startup, because it may have been off for years and has no other clock."""
    harness = LogTimeHarness(ONE)
    harness.role.on_stamp(harness.true_ms() - YEARS_MS)
    assert harness.ahead_ms() == 0


@pytest.mark.parametrize("wrong_ms", [-YEARS_MS, YEARS_MS])
def test_a_node_that_becomes_the_only_voter_continues_from_the_quorum_clock(wrong_ms: int) -> None:
    """A node that becomes the only voter does not use its startup clock, which was wrong and has been corrected."""
    harness = LogTimeHarness(offsets={N1: wrong_ms})
    harness.offsets[N1] = 0
    harness.pass_time(1)
    harness.local_state.on_membership(Membership(2, (N1,)), Slot(1))
    harness.pass_time(1)
    assert harness.ahead_ms() == 0


def test_the_clock_reading_of_a_delayed_promise_is_ignored() -> None:
    """A delayed Promise carries an old clock reading, which would make a correct clock look skewed."""
    harness = LogTimeHarness()
    harness.pass_time(10.0, is_heard=False)
    late, peer = harness.true_ms() - 8_000, harness.peers[N2]
    harness.role.on_promise(peer, late, harness.now_s - 9.0)
    assert not harness.role.is_known(peer)
    harness.role.on_promise(peer, harness.true_ms(), harness.now_s - 0.1)
    assert harness.role.is_known(peer)
    harness.role.on_promise(peer, late, harness.now_s - 0.1)  # ignored, because a recent reading exists
    assert harness.role.offset_ms == 0


def test_the_clock_reading_of_a_reply_read_after_a_process_pause_is_ignored() -> None:
    """A reply that arrived in time but was read only after a process pause carries an old clock reading."""
    harness = LogTimeHarness()
    late, peer = harness.true_ms(), harness.peers[N2]
    peer.asked_at_s = harness.now_s
    harness.pass_time(13.0, is_heard=False)
    harness.role.on_reply(peer, late)
    assert not harness.role.is_known(peer)
    peer.asked_at_s = harness.now_s
    harness.role.on_reply(peer, harness.true_ms())
    assert harness.role.offset_ms == 0


def test_the_clock_reading_of_a_slow_but_valid_reply_is_used() -> None:
    """A reply may be almost one round older than an election timeout and still count, so its clock is used too."""
    options = PaxosOptions()
    harness, took_s = LogTimeHarness(), options.election_timeout_s + 0.9 * options.heartbeat_interval_s
    harness.pass_time(10.0, is_heard=False)
    peer = harness.peers[N2]
    peer.asked_at_s = harness.now_s - took_s
    harness.role.on_reply(peer, harness.true_ms())
    assert harness.role.is_known(peer)


def test_the_last_quorum_clock_is_extrapolated_without_enough_readings() -> None:
    """Without a quorum of recent readings, the node extrapolates the last quorum clock, however old the log is."""
    harness = LogTimeHarness()
    harness.role.on_stamp(harness.true_ms() - YEARS_MS)
    harness.offsets[N1] = 4_000  # too little for a doubt
    harness.pass_time(2, is_heard=False)
    assert (harness.role.offset_ms, harness.ahead_ms()) == (None, 0)


def test_a_skewed_clock_is_detected_and_reported_once() -> None:
    """Every node tracks which clocks are skewed. It reports once that its own is, and once that it agrees again."""
    harness = LogTimeHarness(offsets={N1: 6_000})
    assert harness.told() == [NoticeKind.CLOCK_ASTRAY]
    assert (harness.told(), harness.role.astray, harness.role.offset_ms) == ([], {N1}, 6_000)
    harness.offsets = {N1: 0, N2: -6_000, N3: 0}
    harness.pass_time(0.1)
    assert harness.told() == [NoticeKind.CLOCK_AGREES]
    assert harness.role.astray == {N2}


def test_clocks_that_are_set_together_are_not_reported_as_skewed() -> None:
    """When all clocks are set together, a node sees its own change a round before the others'. It reports no skew."""
    harness = LogTimeHarness()
    harness.offsets = dict.fromkeys((N1, N2, N3), -HOUR_MS)
    harness.pass_time(0.05, is_heard=False)
    harness.role.judge()
    harness.pass_time(0.1)
    harness.role.judge()
    assert (harness.turn.notices, harness.role.astray) == ([], frozenset())


def test_is_ahead_stays_true_until_the_clocks_catch_up_with_log_time() -> None:
    """``is_ahead`` stays true for the status until the clocks catch up. The notice is emitted once."""
    harness = LogTimeHarness()
    harness.role.on_stamp(harness.true_ms() + HOUR_MS)
    assert (harness.told(), harness.told(), harness.role.is_ahead) == ([NoticeKind.LOG_TIME_AHEAD], [], True)
    harness.pass_time(10 * 3600)
    assert (harness.told(), harness.role.is_ahead) == ([], False)


def test_stamp_of_reads_a_batchs_timestamp_at_every_integer_width() -> None:
    """``stamp_of`` reads a batch's timestamp at every integer width, and returns 0 for any other value."""
    for time_ms in (0, 1, 127, 128, 255, 256, 65_535, 65_536, 2**32 - 1, 2**32, NOW_MS, 2**63):
        assert stamp_of(encode_value(Batch(time_ms, [b"x" * 300]))) == time_ms
    assert (stamp_of(NO_OP), stamp_of(encode_value(THREE)), stamp_of(b"")) == (0, 0, 0)


def test_querying_how_far_log_time_is_ahead_does_not_change_timestamps() -> None:
    """A status request can come at any time and is not an input event, so it must not change later timestamps."""
    asked, left_alone = LogTimeHarness(), LogTimeHarness()
    for harness in (asked, left_alone):
        harness.role.next_stamp_ms()
        harness.offsets = dict.fromkeys(harness.offsets, 400)
        harness.pass_time(0.021)
    assert asked.role.ahead_ms == 0
    for harness in (asked, left_alone):
        harness.offsets = dict.fromkeys(harness.offsets, 900)
        harness.pass_time(0.01)
    assert asked.role.next_stamp_ms() == left_alone.role.next_stamp_ms()
