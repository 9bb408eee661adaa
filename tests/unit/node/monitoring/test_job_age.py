"""The age of a job that became ready before the upgrade to cluster version 12."""

from __future__ import annotations

from pathlib import Path

import pytest

from replog.node.monitoring.status_provider import metrics
from tests.polling import eventually
from tests.unit.node.in_process_cluster import running_cluster

from .test_queues import App


@pytest.mark.slow
async def test_a_job_without_a_time_ages_from_the_finalized_upgrade(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, count=1, machine=lambda _: App()) as cluster, cluster.client() as client:

        def has_age(queue: str) -> bool:
            return f'replog_queue_oldest_ready_seconds{{queue="{queue}"}} 0.0\n' not in metrics(cluster.members[0].node)

        await client.call(App.mail.push, "a")
        await eventually(lambda: not has_age("mail"))
        await client.finalize_upgrade()
        await eventually(lambda: has_age("mail") and not has_age("reports"))
        await client.call(App.mail.take)
        await eventually(lambda: not has_age("mail"))
