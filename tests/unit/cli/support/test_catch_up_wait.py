"""How the commands decide that a new member has caught up."""

from collections.abc import Callable
from contextlib import nullcontext
from typing import Any

import pytest
import trio

from replog.cli.cluster import catch_up_wait
from replog.cli.cluster.catch_up_wait import is_near
from replog.client.admin.cluster_report import MemberReport
from replog.client.admin.status_poll import ClusterObservation
from replog.errors import Unavailable
from tests.unit.cli.clusters import down, judge, up


def test_a_member_that_needs_a_snapshot_is_not_caught_up() -> None:
    """A member behind the leader's compaction point needs a snapshot, so it is not caught up however small its lag."""
    leader = up(1, chosen_through=90, applied_through=90, compacted_through=60)
    for applied_through, expected in ((0, False), (59, False), (60, True), (90, True)):
        newcomer = up(2, role="learner", is_voter=False, chosen_through=90, applied_through=applied_through)
        assert is_near(newcomer, judge([leader, newcomer], voter_count=1)) == expected


async def test_a_hanging_survey_does_not_extend_the_timeout(
    autojump_clock: trio.abc.Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The wait ends at its deadline on the virtual clock, and leaves later steps no extra time."""

    async def hang(*_: object, **__: object) -> None:
        await trio.sleep_forever()

    monkeypatch.setattr(catch_up_wait, "poll_cluster", hang)
    deadline = catch_up_wait.Deadline.in_seconds(3)
    with trio.fail_after(3.01), pytest.raises(Unavailable):
        await catch_up_wait.wait_until_near("n4", ("a:1",), deadline)
    assert deadline.left_s == 0


def fetching(fetched_bytes: int) -> dict[str, Any]:
    return {"is_fetching": True, "fetched_bytes": fetched_bytes}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("state_at", "timeout_s", "ends_at_s", "is_caught_up"),
    [
        pytest.param(lambda s: fetching(s) if s < 2000 else {"lag": 0}, None, 2000, True, id="a long transfer"),
        pytest.param(fetching, 600, 600, False, id="an explicit timeout"),
        pytest.param(lambda s: fetching(min(s, 900)), None, 1500, False, id="a stalled transfer"),
        pytest.param(lambda s: fetching(s % 300), None, 900, False, id="a transfer that starts over"),
        pytest.param(lambda s: {"lag": 2250 - s}, None, 2000, True, id="a shrinking lag"),
        pytest.param(lambda s: {"lag": 1000 + s % 100}, None, 600, False, id="a lag that goes up and down"),
        pytest.param(
            lambda s: fetching(s) if 0 < s < 100 else {"lag": 2250 - s if s else 300},
            None,
            2000,
            True,
            id="a lag that grew during the transfer",
        ),
    ],
)
async def test_the_default_timeout_counts_from_the_latest_progress(
    state_at: Callable[[int], dict[str, Any]],
    timeout_s: float | None,
    ends_at_s: int,
    is_caught_up: bool,
    autojump_clock: trio.abc.Clock,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def poll(*_: object, **__: object) -> ClusterObservation:
        state = state_at(round(trio.current_time()))
        applied = 9000 - state.pop("lag", 9000)
        newcomer = up(2, role="learner", is_voter=False, chosen_through=applied, applied_through=applied, **state)
        leader = up(1, chosen_through=9000, applied_through=9000)
        return ClusterObservation(judge([leader, newcomer], voter_count=1), {})

    monkeypatch.setattr(catch_up_wait, "poll_cluster", poll)
    monkeypatch.setattr(catch_up_wait, "POLL_S", 50)
    deadline = catch_up_wait.Deadline.in_seconds(timeout_s)
    with nullcontext() if is_caught_up else pytest.raises(Unavailable):
        await catch_up_wait.wait_until_near("n2", ("a:1",), deadline)
    assert trio.current_time() == pytest.approx(ends_at_s, abs=50)
    assert (deadline.left_s > 0) == is_caught_up


def test_a_poll_without_the_leader_does_not_set_the_smallest_lag() -> None:
    """A learner that answers alone seems to have no lag, so nothing afterwards would count as progress."""
    progress = catch_up_wait._Progress()

    def advance(applied_through: int, leader: MemberReport) -> bool:
        positions = {"chosen_through": applied_through, "applied_through": applied_through}
        newcomer = up(2, role="learner", is_voter=False, **positions)
        return progress.advance(newcomer, judge([leader, newcomer], voter_count=1))

    assert [advance(100, up(1)), advance(200, down(1)), advance(300, up(1))] == [True, False, True]
