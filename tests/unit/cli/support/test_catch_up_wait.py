"""How the commands decide that a new member has caught up."""

from __future__ import annotations

import pytest
import trio

from replog.cli.support import catch_up_wait
from replog.cli.support.catch_up_wait import is_near
from replog.client.admin.cluster_report import judge
from replog.errors import Unavailable
from tests.unit.cli.clusters import up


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

    monkeypatch.setattr(catch_up_wait, "survey", hang)
    deadline = catch_up_wait.Deadline.in_seconds(3)
    with trio.fail_after(3.01), pytest.raises(Unavailable):
        await catch_up_wait.wait_until_near("n4", ("a:1",), deadline.left_s)
    assert deadline.left_s == 0
