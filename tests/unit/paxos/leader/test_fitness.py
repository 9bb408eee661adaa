"""A node's fitness to lead, by its free space, its disk and its state machine."""

from replog.paxos.ballot import Slot
from replog.paxos.effects import NoticeKind
from replog.paxos.leader.leader_health import LeaderHealth
from replog.paxos.options import PaxosOptions
from replog.paxos.shared.outbox import Outbox
from replog.paxos.shared.pending_writes import PendingWrites
from tests.unit.paxos.build import N1, ballot, local_state, record


class FitnessHarness:
    """A node's ``LeaderHealth``, with the applied and chosen positions that it reads."""

    def __init__(self) -> None:
        self.turn, self.local_state = Outbox(N1), local_state()
        self.writes = PendingWrites(N1)
        self.role = LeaderHealth(PaxosOptions(apply_stall_rounds=3), self.turn, self.local_state, self.writes)

    def apply(self, through: int) -> None:
        self.role.on_applied(has_progressed=through != self.local_state.applied_through)
        self.local_state.on_applied(Slot(through))

    def end_rounds(self, count: int, *, chosen_through: int) -> None:
        self.local_state.on_chosen(Slot(chosen_through))
        for _ in range(count):
            self.role.end_round()


def test_an_apply_stall_is_reported_once_and_makes_the_node_unfit() -> None:
    """A node is unfit after ``apply_stall_rounds`` rounds without applying a waiting slot.

    It reports the stall once, and is fit again when it makes progress.
    """
    harness = FitnessHarness()
    harness.apply(4)
    harness.end_rounds(9, chosen_through=5)
    assert not harness.role.is_able
    assert "slot 4" in harness.role.problem
    assert [notice.kind for notice in harness.turn.notices] == [NoticeKind.APPLYING_STALLED]
    harness.apply(5)
    harness.end_rounds(1, chosen_through=7)
    assert harness.role.is_able
    assert harness.role.problem == ""


def test_a_node_that_applies_slowly_stays_fit() -> None:
    """A node that applies one slot every two rounds stays fit, however far behind it is."""
    harness = FitnessHarness()
    for number in range(20):
        harness.apply(number // 2)
        harness.end_rounds(1, chosen_through=1000)
        assert harness.role.is_able


def test_an_idle_node_stays_fit() -> None:
    """An idle node stays fit. So does a node whose driver has never reported an applied position."""
    harness = FitnessHarness()
    harness.end_rounds(9, chosen_through=5)
    assert harness.role.is_able
    harness.apply(5)
    harness.end_rounds(9, chosen_through=5)
    assert harness.role.is_able


def test_a_node_is_fit_again_once_no_disk_write_is_overdue() -> None:
    """The disk check is level-triggered: the node is fit again as soon as no write is overdue."""
    role = FitnessHarness().role
    role.watch_disk(5.0)
    assert not role.is_able
    assert "disk" in role.problem
    role.watch_disk(0.0)
    assert role.is_able


def test_disk_slowness_depends_only_on_the_last_writes_duration() -> None:
    """``disk_slowness`` depends only on the last write's duration, not on its age. A slow disk leaves the node fit."""
    harness = FitnessHarness()
    for took_s, slowness in [(2.0, 5), (0.6, 2), (0.01, 1)]:
        harness.turn.store(record(1, ballot(1)))
        ticket, _, _ = harness.writes.enter(harness.turn, 0.0)
        harness.writes.settle(ticket, took_s)
        harness.end_rounds(1000, chosen_through=0)
        assert harness.role.is_able
        assert harness.role.disk_slowness == slowness


def test_a_stalled_disk_counts_as_hanging_after_two_rounds_and_later_stuck() -> None:
    role = FitnessHarness().role
    role.watch_disk(5.0)
    role.end_round()
    assert not role.is_disk_hanging
    role.end_round()
    assert role.is_disk_hanging
    assert not role.is_disk_stuck  # the disk may only be slow
    for _ in range(20):
        role.end_round()
    assert role.is_disk_stuck


def test_a_leader_with_a_full_disk_does_not_require_a_faster_successor() -> None:
    """A leader whose disk is also full does not require a successor with a faster disk."""
    role = FitnessHarness().role
    role.watch_disk(5.0)
    assert role.waits_for_disk_alone
    role.is_full = True
    assert not role.waits_for_disk_alone
