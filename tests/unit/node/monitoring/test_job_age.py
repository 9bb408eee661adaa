"""The age of a job that became ready before the upgrade to cluster version 12, or during a doubted clock step."""

import re
import time
from pathlib import Path

import pytest

from replog.node.monitoring.status_provider import metrics
from replog.recipes.parts import queue
from tests.polling import eventually
from tests.unit.node.in_process_cluster import running_cluster

from .test_queues import App


@pytest.mark.slow
async def test_a_job_without_a_time_ages_from_the_upgrade(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queue, "JOB_READY_TIMES", 99)  # store jobs as the cluster versions below 12 have
    async with running_cluster(tmp_path, count=1, machine=lambda _: App()) as cluster, cluster.client() as client:

        def has_age(name: str) -> bool:
            return f'replog_queue_oldest_ready_seconds{{queue="{name}"}} 0.0\n' not in metrics(cluster.members[0].node)

        await client.call(App.mail.push, "a")
        await eventually(lambda: has_age("mail") and not has_age("reports"))
        await client.call(App.mail.take)
        await eventually(lambda: not has_age("mail"))


@pytest.mark.slow
async def test_a_doubted_clock_step_ages_neither_a_job_nor_a_clients_last_call(tmp_path: Path, monkeypatch) -> None:
    async with running_cluster(tmp_path, count=1, machine=lambda _: App()) as cluster, cluster.client() as client:
        node, time_ns, year_s = cluster.members[0].node, time.time_ns, 365 * 86_400
        monkeypatch.setattr(time, "time_ns", lambda: time_ns() + year_s * 10**9)
        await eventually(lambda: not node.status().is_clock_right, "the step is doubted")
        await client.call(App.mail.push, "a")
        assert node.status().versions.client_versions[1] < year_s / 2
        waiting = r'replog_queue_oldest_ready_seconds\{queue="mail"\} (?!0\.0\n)(.*)'
        await eventually(lambda: re.search(waiting, metrics(node)), "the job has an age")
        assert float(re.findall(waiting, metrics(node))[0]) < year_s / 2
