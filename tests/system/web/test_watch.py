"""With a real cluster: a watch wakes the event readers, and a web process notices the upgrade to version 2."""

import json
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread

import pytest
import trio

from replog import connect
from shop_sm import Shop, ShopClient
from shop_sm.answers import OrderAnswer
from shop_sm.commands import OpenFeed
from shop_sm.order_status import Status
from shop_sm.web.services import event_watch, shop_version
from shop_sm.web.services.change_feed_follower import Feed
from shop_sm.web.services.demo_catalogue import load_demo_catalogue
from shop_sm.web.services.payments import TestProvider
from shop_sm.web.services.retrying_client import RetryingShop
from tests.polling import eventually
from tests.unit.node.in_process_cluster import running_cluster

from .processes import PATIENCE_S, captured

pytestmark = pytest.mark.slow


class ShopVersion1(Shop, version=1, min_version=1):
    """The shop as a cluster runs it before the upgrade."""


async def test_an_idle_feed_waits_for_the_watch(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(event_watch, "EVENT_POLL_INTERVAL_S", 3_600.0)
    ledger, wakeups = tmp_path / "ledger", 0
    async with (
        running_cluster(tmp_path, count=1, machine=lambda _number: Shop()) as cluster,
        connect(cluster.endpoints) as log,
    ):
        shop, wait = ShopClient(log), event_watch.watch_events(log)
        await load_demo_catalogue(RetryingShop(log))
        await shop.register_customer("ann", "Ann")

        async def counted_wait() -> None:
            nonlocal wakeups
            await wait()
            wakeups += 1

        async with trio.open_nursery() as nursery:
            nursery.start_soon(Feed(RetryingShop(log), TestProvider(ledger)).follow, counted_wait)
            await eventually(lambda: wakeups > 0, deadline_s=PATIENCE_S)
            await trio.sleep(1)
            assert wakeups == 1, "only the watch's snapshot"
            await shop.place_order("o-1", "ann", [("sencha", 1)])
            await shop.pay_order("o-1", 1_280, "EUR", "o-1~1")
            await eventually(lambda: captured(ledger) == {"o-1~1"}, deadline_s=PATIENCE_S)
            nursery.cancel_scope.cancel()


async def test_a_web_process_expires_orders_until_version_2(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shop_version, "CHECK_INTERVAL_S", 0.05)
    version = shop_version.ShopVersion()
    async with (
        running_cluster(tmp_path, count=1, machine=lambda _number: ShopVersion1()) as cluster,
        connect(cluster.endpoints) as log,
    ):
        shop = ShopClient(log)
        await load_demo_catalogue(RetryingShop(log))
        await shop.register_customer("ann", "Ann")

        async def let_expire(name: str) -> None:
            async def is_expired() -> bool:
                order = await shop.order(name)
                return isinstance(order, OrderAnswer) and order.status is Status.EXPIRED

            await shop.place_order(name, "ann", [("sencha", 1)], pay_within_ms=100)
            await eventually(is_expired, deadline_s=PATIENCE_S)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(version.follow, log, RetryingShop(log))
            await let_expire("by-the-web-process")
            assert version.active == 1
            await cluster[1].stop()
            cluster[1].machine = Shop()
            await cluster[1].start()
            await log.activate_version(2)
        assert version.active == 2
        await let_expire("by-the-timer")


@pytest.mark.processes
async def test_the_webhooks_command_stops_at_410_and_replays(tmp_path: Path) -> None:
    statuses, received = [204, 500, 410, 204], []

    class Receiver(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            received.append(json.loads(self.rfile.read(int(self.headers["content-length"])))["number"])
            self.send_response(statuses.pop(0))
            self.end_headers()

    (tmp_path / "secret").write_text("whsec_" + "A" * 32)
    (tmp_path / "nodes").mkdir()
    async with (
        running_cluster(tmp_path / "nodes", count=1, machine=lambda _number: Shop()) as cluster,
        connect(cluster.endpoints) as log,
    ):
        shop = ShopClient(log)
        await shop.run(OpenFeed())
        await shop.register_customer("c-1", "Ann")

        async def register_more() -> None:
            await eventually(lambda: received == [1], deadline_s=PATIENCE_S)
            for name in ("Bob", "Cy"):
                await shop.register_customer(name, name)

        with HTTPServer(("127.0.0.1", 0), Receiver) as server:
            Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
            command = [sys.executable, "-m", "shop_sm", "webhooks", f"http://127.0.0.1:{server.server_port}/"]
            command += ["--secret-file", "secret", "--state", "state", "--endpoints", ",".join(cluster.endpoints)]
            try:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(register_more)
                    gone = await trio.run_process([*command, "--tries", "1"], cwd=tmp_path, check=False)
                (tmp_path / "state.gone").unlink()
                again = await trio.run_process([*command, "--replay", "failed"], cwd=tmp_path, capture_stdout=True)
            finally:
                server.shutdown()
    assert (gone.returncode, again.stdout, received) == (4, b"1 delivered, 0 failed\n", [1, 2, 3, 2])
