"""A node is not ready until it has caught up, and stays ready while it keeps up."""

from collections import deque
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from replog.client.admin.status_poll import survey
from replog.node.monitoring.health import ready_checks
from replog.paxos.catch_up.requester import CatchUpRequester
from replog.paxos.replica import Replica
from replog.paxos.shared.catch_up_tracker import CatchUpTracker
from tests.polling import eventually
from tests.unit.node.in_process_cluster import running_cluster


def test_a_node_that_starts_behind_reports_lag_until_it_has_caught_up() -> None:
    tracker = CatchUpTracker()
    assert tracker.slots_behind(0.0, 400, 0) == 400
    for step in range(1, 5):
        tracker.observe(step / 2, 400)
        assert tracker.slots_behind(step / 2, 400, 100 * step) == 400 - 100 * step


def test_a_node_that_keeps_up_under_load_reports_no_lag() -> None:
    tracker = CatchUpTracker()
    tracker.observe(0.0, 0)
    for step in range(1, 20):
        tracker.observe(step / 2, 1000 * step)
        assert tracker.slots_behind(step / 2, 1000 * step, 1000 * step - 500) == 0


def test_a_node_that_returns_from_a_partition_reports_lag_immediately() -> None:
    tracker = CatchUpTracker()
    tracker.observe(0.0, 100)
    assert tracker.slots_behind(60.0, 5000, 100) == 4900


@pytest.mark.slow
async def test_the_probe_fails_for_a_backlog_and_for_an_expired_certificate(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running_cluster(tmp_path, count=1) as cluster:
        node = cluster[1].node
        await eventually(lambda: not any(check.problem for check in ready_checks(node)), "it is ready")
        with monkeypatch.context() as patch:
            patch.setattr(node.sampler, "_catch_up", CatchUpTracker())  # as after a start
            patch.setattr(CatchUpRequester, "goal", node.applied_through + 400)
            assert [check.name for check in ready_checks(node) if check.problem] == ["caught_up"]
        with monkeypatch.context() as patch:
            patch.setattr(node.transport.trust, "credentials", SimpleNamespace(valid_until=datetime.now(UTC)))
            assert [check.name for check in ready_checks(node) if check.problem] == ["certificate"]


@pytest.mark.slow
async def test_status_tolerates_a_short_lag_only_after_the_node_has_been_current(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def is_catching_up(*, was_lagging: bool) -> bool:
        """Take a sample, and ask for the status once further slots are committed."""
        monkeypatch.setattr(Replica, "is_lagging", was_lagging)
        node.sampler._sample_apply_lag(trio.current_time())
        with monkeypatch.context() as patch:
            patch.setattr(CatchUpRequester, "goal", node.applied_through + 400)
            (member,) = (await survey(cluster.endpoints, timeout_s=30)).members
        return member.is_catching_up

    async with running_cluster(tmp_path, count=1) as cluster:
        node = (await cluster.leader()).node
        await cluster.wait_until_converged()
        tracker = node.sampler._catch_up = CatchUpTracker(stale_s_max=1000)  # as after a start
        assert await is_catching_up(was_lagging=True)
        assert not await is_catching_up(was_lagging=False)
        tracker._seen = deque([(trio.current_time() - 2000, 0)])  # it was current long ago
        assert not await is_catching_up(was_lagging=True)
