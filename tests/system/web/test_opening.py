"""Tests of when a starting web process begins to serve requests."""

from pathlib import Path
from typing import Any

import pytest
import trio

from shop_sm import Shop
from shop_sm.web.app import Shopfront, WebOptions
from shop_sm.web.services.payments import TestProvider
from tests.unit.node.in_process_cluster import running_cluster

from .asgi_clients import FakeBrowser


@pytest.mark.slow
async def test_a_web_process_starts_before_its_cluster_and_serves_once_the_cluster_runs(tmp_path: Path) -> None:
    told, (say, hear) = [], trio.open_memory_channel[dict[str, Any]](2)

    async def tell(message: Any) -> None:
        told.append(message["type"])

    async with running_cluster(tmp_path, count=1, machine=lambda _number: Shop(), starts=False) as cluster:
        front = Shopfront(WebOptions(cluster.endpoints, "s" * 40, TestProvider()))
        visit = FakeBrowser(front)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(front, {"type": "lifespan"}, hear.receive, tell)
            await say.send({"type": "lifespan.startup"})
            while not told:  # noqa: ASYNC110 - a server waits for it in the same way
                await trio.sleep(0.01)
            await cluster[1].start()
            with trio.fail_after(10):
                while (await visit.get("/")).status != 200:  # noqa: ASYNC110 - as a browser does
                    await trio.sleep(0.01)
            await say.send({"type": "lifespan.shutdown"})
    assert told == ["lifespan.startup.complete", "lifespan.shutdown.complete"]
