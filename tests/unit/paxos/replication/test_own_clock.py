"""The states of a node's own clock. ``test_clock_steps`` shows their effect on log time."""

from replog.paxos.replication.own_clock import ClockState, OwnClock

DAY_S = 86_400
DAY_MS = 1000 * DAY_S
LOG_MS = 1_700_000_000_000
"""The lead of log time, and of the wall clock before a step."""


def weigh(clock: OwnClock, step_ms: float, now_s: float) -> tuple[ClockState, float]:
    clock.weigh_step(LOG_MS + step_ms, now_s, log_lead_ms=LOG_MS, limit_ms=5000)
    return clock.state, clock.lead_ms - LOG_MS


def slew(clock: OwnClock, step_ms: float, now_s: float) -> tuple[ClockState, float]:
    clock.slew(LOG_MS + step_ms, now_s, from_ms=clock.lead_ms, slew_ms=100, log_lead_ms=LOG_MS, limit_ms=5000)
    return clock.state, clock.lead_ms - LOG_MS


def test_a_forward_step_is_doubted_until_it_has_lasted() -> None:
    clock = OwnClock(LOG_MS)
    assert weigh(clock, 100 * DAY_MS, now_s=0) == (ClockState.DOUBTED, 0)
    assert weigh(clock, 100 * DAY_MS, now_s=DAY_S - 1) == (ClockState.DOUBTED, 0)
    assert weigh(clock, 100 * DAY_MS, now_s=DAY_S) == (ClockState.BELIEVED, 100 * DAY_MS)


def test_the_only_voter_slews_towards_a_backward_step() -> None:
    clock = OwnClock(LOG_MS)
    assert slew(clock, -DAY_MS, now_s=1) == (ClockState.SLEWING, -100)
    assert slew(clock, -DAY_MS, now_s=2) == (ClockState.SLEWING, -200)
    clock.believe(LOG_MS)
    assert (clock.state, clock.ignored_ms) == (ClockState.BELIEVED, 0)


def test_a_backward_step_does_not_end_a_doubt() -> None:
    clock = OwnClock(LOG_MS)
    assert slew(clock, DAY_MS, now_s=1) == (ClockState.DOUBTED, 100)
    assert slew(clock, -DAY_MS, now_s=2) == (ClockState.DOUBTED, 0)
