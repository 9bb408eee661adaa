"""A node that no peer has accepted may be a copy, so it must not lead its clients to the other members."""

from __future__ import annotations

from pathlib import Path

import pytest

from replog.client.admin.status_poll import poll_cluster
from replog.client.core.endpoints import Endpoints
from tests.polling import eventually
from tests.unit.node.in_process_cluster import DEADLINE_S, running_cluster

pytestmark = pytest.mark.slow


async def test_a_client_learns_the_members_once_a_peer_has_accepted_its_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    learned: set[str] = set()
    monkeypatch.setattr(Endpoints, "learn", lambda _self, addresses, _version: learned.update(addresses))
    async with running_cluster(tmp_path, starts=False) as cluster:
        await cluster[1].start()
        async with cluster.client(1) as client:
            await client.query(b"", consistency="stale")
            assert not learned
            await cluster[2].start()
            await eventually(lambda: learned == set(cluster.endpoints))
        learned.clear()
        async with cluster.client(1) as client:
            await client.query(b"", consistency="stale")
            assert learned == set(cluster.endpoints)


async def test_status_finds_every_member_through_a_node_that_has_met_no_peer(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, starts=False) as cluster:
        await cluster[1].start()
        observation = await poll_cluster([cluster[1].address], timeout_s=DEADLINE_S)
        assert [member.address for member in observation.report.members] == cluster.endpoints
