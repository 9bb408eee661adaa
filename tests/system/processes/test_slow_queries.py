"""Queries on real replicas that take longer than the client's initial failure timeout."""

from pathlib import Path
from typing import get_args

import pytest

import replog
from replog.client import Consistency

from .load import DEADLINE_S

pytestmark = pytest.mark.processes


@pytest.mark.slow
@pytest.mark.parametrize("consistency", get_args(Consistency))
async def test_a_query_slower_than_the_hang_timeout_is_answered(tmp_path: Path, consistency: Consistency) -> None:
    """The client treats the node as hung, reconnects and waits longer. Later requests are still answered."""
    slow = b"%f" % (2 * replog.ClientOptions().hung_after_s)
    async with (
        replog.local_cluster(state_machine="tests.system.processes.slow_machine:Slow", data_dir=tmp_path) as cluster,
        cluster.client() as client,
    ):
        for _ in range(2):
            assert await client.query(slow, consistency=consistency, timeout=DEADLINE_S) == slow
        assert (await client.submit(b"next", timeout=DEADLINE_S)).reply == b"next"
        assert await client.query(b"0", timeout=DEADLINE_S) == b"0"
