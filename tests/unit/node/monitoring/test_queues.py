"""Dead and waiting jobs in a node's metrics and in the cluster's status."""

import re
from pathlib import Path
from typing import Any

import pytest

import replog
from replog.apply.idempotency_table import SUPPORT_QUERY
from replog.client.admin.status_poll import poll_cluster
from replog.node.monitoring.status_provider import metrics
from replog.recipes import Job, Queue
from replog.storage.state.memory_store import MemoryStateStore
from tests.polling import eventually
from tests.unit.node.in_process_cluster import running_cluster


class App(replog.Service):
    mail = Queue[str](attempts_max=1)
    reports = Queue[str]()


class Handled(App):
    charges = Queue[str](attempts_max=1)

    @charges.on_dead
    def declined(self, job: Job[str]) -> None:
        pass


@pytest.mark.slow
async def test_the_metrics_and_the_status_show_dead_and_waiting_jobs(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, machine=lambda _: App()) as cluster, cluster.client() as client:
        for value in "abc":
            await client.call(App.mail.push, value)
        await client.call(App.mail.take)
        await client.call(App.mail.fail, 1, 1)
        node, waiting = cluster.members[0].node, r'replog_queue_oldest_ready_seconds\{queue="mail"\} (?!0\.0\n)'
        await eventually(lambda: 'replog_queue_jobs{queue="mail",state="dead"} 1\n' in metrics(node))
        await eventually(lambda: bool(re.search(waiting, metrics(node))))
        assert 'replog_queue_jobs{queue="mail",state="ready"} 2\n' in metrics(node)
        assert 'replog_queue_oldest_ready_seconds{queue="reports"} 0.0\n' in metrics(node)
        observation = await poll_cluster([cluster.members[0].address], timeout_s=30)
    warnings = [warning for status in observation.statuses.values() for warning in status.warnings if "dead" in warning]
    assert [warning.partition(".")[0] for warning in warnings] == ["the queue mail has 1 dead job"]


@pytest.mark.slow
async def test_the_status_suggests_requeue_dead_only_for_a_queue_without_on_dead(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, count=1, machine=lambda _: Handled()) as cluster, cluster.client() as client:
        for queue in (Handled.mail, Handled.charges):
            await client.call(queue.push, "a")
            await client.call(queue.take)
            await client.call(queue.fail, 1, 1)
        charges, mail = sorted(one for one in cluster.members[0].node.status().warnings if "dead job" in one)
    assert "mail.requeue_dead" in mail
    assert "charges.discard." in charges
    assert "requeue_dead" not in charges


async def test_no_other_thread_reads_the_state_while_monitoring_does(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A scan sorts the write buffer. Two scans at once can corrupt it, so that a later command misses rows."""
    async with running_cluster(tmp_path, count=1, machine=lambda _: App()) as cluster, cluster.client() as client:
        await client.call(App.mail.push, "a")
        node, window, was_admitted = cluster.members[0].node, MemoryStateStore.window, []

        def window_during_a_stale_read(store: MemoryStateStore, *arguments: Any) -> Any:
            was_admitted.append(node.query_between_turns(SUPPORT_QUERY) is not None)
            return window(store, *arguments)

        await eventually(lambda: node.query_between_turns(SUPPORT_QUERY) is not None)
        with monkeypatch.context() as patched:
            patched.setattr(MemoryStateStore, "window", window_during_a_stale_read)
            metrics(node)
            node.status()
        assert set(was_admitted) == {False}
