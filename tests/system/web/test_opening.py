"""Tests of when a starting web process begins to serve requests."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import trio

from shop_sm import Shop, replicas
from shop_sm.web import app
from shop_sm.web.app import Shopfront, WebOptions
from shop_sm.web.services.payments import TestProvider
from tests.unit.node.in_process_cluster import running_cluster
from tests.unit.shop_sm.test_replicas import OlderShop

from .asgi_clients import FakeBrowser


@pytest.mark.slow
async def test_the_shop_returns_503_until_all_replicas_support_its_commands(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """While a replica runs an older shop, the web process returns 503 and sends no command.

    It starts serving by itself once the replica is upgraded.
    """
    monkeypatch.setattr(replicas, "SURVEY_INTERVAL_S", 0.01)
    monkeypatch.setattr(app, "OPENS_WITHIN_S", 0.1)
    told, (say, hear) = [], trio.open_memory_channel[dict[str, Any]](2)

    async def tell(message: Any) -> None:
        told.append(message["type"])

    async with running_cluster(tmp_path, count=1, machine=lambda _number: OlderShop()) as cluster:
        front = Shopfront(WebOptions(cluster.endpoints, "s" * 40, TestProvider()))
        visit = FakeBrowser(front)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(front, {"type": "lifespan"}, hear.receive, tell)
            await say.send({"type": "lifespan.startup"})
            while not told:  # noqa: ASYNC110 - a server waits for it in the same way
                await trio.sleep(0.01)
            before = cluster[1].digest
            page = await visit.get("/")
            assert (page.status, page.headers["retry-after"]) == (503, "1")
            assert "Temporarily unavailable" in page.words
            answer = await visit.get("/api/products")
            assert (answer.status, answer.json["code"]) == (503, "NotOpenYet")
            assert cluster[1].digest == before
            await cluster[1].stop()
            cluster[1].machine = Shop()
            await cluster[1].start()
            with trio.fail_after(10):
                while (await visit.get("/")).status != 200:  # noqa: ASYNC110 - as a browser does
                    await trio.sleep(0.01)
            await say.send({"type": "lifespan.shutdown"})
    assert told == ["lifespan.startup.complete", "lifespan.shutdown.complete"]
