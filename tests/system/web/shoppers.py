"""Load-test the web shop while killing its processes, and check throughput, latency and correctness.

    python -m tests.system.web.shoppers                           200 shoppers for two minutes, one kill every 5 seconds
    python -m tests.system.web.shoppers --orders                  only POST /orders, 64 concurrent, no kills
    python -m tests.system.web.shoppers --pages                   catalogue and product pages, 16 concurrent

It exits with 1 if an order is lost, duplicated or oversold, or if the replicas disagree.
"""

import argparse
import asyncio
import json
import random
import sys
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any

import trio

from replog import LocalCluster, local_cluster
from shop_sm import ShopClient
from shop_sm.cli.audit import audit_all
from shop_sm.commands import AdjustStock, PutProduct
from shop_sm.order_status import Status
from shop_sm.web.services.retrying_client import RetryingShop

from .processes import Shopper, WebProcesses, captured, web_processes

KILL_EVERY_S = 5.0
PRODUCTS = 20
PIECES = 3_000
"""The initial stock of each product. Some products sell out, so that overselling would be detected."""


@dataclass
class Line:
    """An HTTP keep-alive connection that reconnects after a failure."""

    port: int
    token: str = ""
    retries: int = 0
    streams: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None

    async def ask(self, method: str, url: str, body: Any = None, key: str = "") -> tuple[int, bytes]:
        """Send a request, and retry until the response has a status other than 503 or 504."""
        while True:
            try:
                status, answer = await asyncio.wait_for(self._ask(method, url, body, key), 15)
                if status not in (503, 504):
                    return status, answer
            except TimeoutError, OSError, EOFError:
                self.close()
            self.retries += 1
            await asyncio.sleep(random.uniform(0.02, 0.2))

    async def _ask(self, method: str, url: str, body: Any, key: str) -> tuple[int, bytes]:
        self.streams = self.streams or await asyncio.open_connection("127.0.0.1", self.port)
        reader, writer = self.streams
        raw = b"" if body is None else json.dumps(body).encode()
        head = (
            f"{method} {url} HTTP/1.1\r\nhost: shop\r\ncontent-type: application/json\r\ncontent-length: {len(raw)}\r\n"
        )
        head += f"authorization: Bearer {self.token}\r\n" if self.token else ""
        head += f"idempotency-key: {key}\r\n" if key else ""
        writer.write(head.encode() + b"\r\n" + raw)
        answer = await reader.readuntil(b"\r\n\r\n")
        length = int(answer.lower().partition(b"content-length: ")[2].partition(b"\r\n")[0])
        return int(answer[9:12]), await reader.readexactly(length)

    def close(self) -> None:
        if self.streams is not None:
            self.streams[1].close()
            self.streams = None


@dataclass
class LoadResults:
    """The combined results of all simulated shoppers. ``paid`` holds the orders acknowledged as paid."""

    port: int
    seconds: float
    times_ms: list[float] = field(default_factory=list)
    paid: set[str] = field(default_factory=set)
    refused: int = 0
    failed: list[str] = field(default_factory=list)
    retries: int = 0

    async def run(self, count: int, act: Callable[[Line, int, int], Awaitable[None]], customers: int) -> None:
        tokens = [await self._sign_up(f"shopper {number}") for number in range(customers)]
        end_s = time.perf_counter() + self.seconds

        async def one(number: int) -> None:
            line = Line(self.port, tokens[number % len(tokens)])
            turn = 0
            while time.perf_counter() < end_s:
                turn += 1
                await act(line, number, turn)
            self.retries += line.retries
            line.close()

        await asyncio.gather(*(one(number) for number in range(count)))

    async def _sign_up(self, name: str) -> str:
        line = Line(self.port)
        _, answer = await line.ask("POST", "/api/customers", {"name": name, "password": "correct horse"})
        line.close()
        token: str = json.loads(answer)["token"]
        return token

    async def timed(self, line: Line, *request: Any) -> tuple[int, bytes]:
        begun_s = time.perf_counter()
        answer = await line.ask(*request)
        self.times_ms.append((time.perf_counter() - begun_s) * 1000)
        return answer

    async def buy(self, line: Line, number: int, turn: int) -> None:
        """Browse, place an order and send its payment twice."""
        wanted = {"sku": f"p-{random.randrange(PRODUCTS)}", "quantity": random.randrange(1, 4)}
        await line.ask("GET", f"/api/products/{wanted['sku']}")
        status, answer = await self.timed(line, "POST", "/api/orders", {"lines": [wanted]}, f"{number}-{turn}")
        if status == 409:
            self.refused += 1
            return
        if status != 201:
            self.failed.append(answer.decode())
            return
        order = json.loads(answer)["order"]
        for _ in range(2):
            status, answer = await line.ask("POST", f"/api/orders/{order}/payment", {"card": "4242424242424242"})
            if status != 200:
                self.failed.append(answer.decode())
        self.paid.add(order)
        await asyncio.sleep(random.uniform(0, 1))

    async def order(self, line: Line, number: int, turn: int) -> None:
        lines = [{"sku": "plenty", "quantity": 1}, {"sku": "more", "quantity": 2}]
        status, answer = await self.timed(line, "POST", "/api/orders", {"lines": lines}, f"{number}-{turn}")
        if status != 201:
            self.failed.append(answer.decode())

    async def look(self, line: Line, number: int, turn: int) -> None:
        status, answer = await self.timed(line, "GET", ("/", "/products/p-1")[turn % 2])
        if status != 200:
            self.failed.append(answer.decode())

    def summary(self) -> dict[str, Any]:
        times = sorted(self.times_ms)
        return {
            "requests_per_s": round(len(times) / self.seconds),
            "p50_ms": round(times[len(times) // 2], 1),
            "p99_ms": round(times[len(times) * 99 // 100], 1),
            "longest_ms": round(times[-1], 1),
            "paid": len(self.paid),
            "refused": self.refused,
            "sent_again": self.retries,
            "failed": self.failed[:3],
        }


def run_shoppers(port: int, arguments: argparse.Namespace) -> LoadResults:
    """Run all shoppers in their own event loop. This is the entry point of a separate process."""
    found = LoadResults(port, arguments.seconds)
    if arguments.orders:
        asyncio.run(found.run(64, found.order, 4))
    elif arguments.pages:
        asyncio.run(found.run(16, found.look, 1))
    else:
        asyncio.run(found.run(arguments.shoppers, found.buy, 20))
    return found


async def kill_in_turn(cluster: LocalCluster, web: WebProcesses) -> None:
    """Kill and restart the leader, a web process and a follower in turn."""
    for turn in range(10_000):
        await trio.sleep(KILL_EVERY_S)
        if turn % 3 == 1:
            web.kill_one()
            continue
        leader = await cluster.leader()
        victim = leader if turn % 3 == 0 else next(name for name in cluster.nodes if name != leader)
        cluster.kill(victim)
        await trio.sleep(1)
        await cluster.start(victim)


async def fill(shop: RetryingShop) -> None:
    for sku, pieces in [*((f"p-{number}", PIECES) for number in range(PRODUCTS)), ("plenty", 10**9), ("more", 10**9)]:
        await shop.run(PutProduct(sku, f"Product {sku}", 250, "EUR"), within_s=30)
        await shop.run(AdjustStock(sku, pieces, "opening"), within_s=30)


async def main(arguments: argparse.Namespace) -> int:
    async with local_cluster(replicas=5, state_machine="shop_sm:Shop") as cluster, cluster.client() as log:
        await fill(RetryingShop(log))
        with web_processes(cluster) as web:
            await trio.to_thread.run_sync(Shopper(web.port).get, "/")
            command = [sys.executable, "-m", "tests.system.web.shoppers", "--port", str(web.port), *sys.argv[1:]]
            async with trio.open_nursery() as nursery:
                if not (arguments.orders or arguments.pages):
                    nursery.start_soon(kill_in_turn, cluster, web)
                done = await trio.run_process(command, capture_stdout=True)
                nursery.cancel_scope.cancel()
            for name in set(cluster.nodes) - set(cluster.pids):
                await cluster.start(name)
            await cluster.wait_until_serving(timeout_s=60)
            with trio.move_on_after(30):
                while len(captured(web.payments)) < json.loads(done.stdout)["paid"]:  # noqa: ASYNC110
                    await trio.sleep(0.5)
            await trio.sleep(1)
            seen = json.loads(done.stdout)
            totals = (await ShopClient(log).totals()).currencies
            paid = totals[0].by_status[Status.PAID] if totals else 0
            outcome = await audit_all(cluster.endpoints, 20.0)
            seen |= {"paid_in_the_log": paid, "payments_taken": len(captured(web.payments)), "audit": outcome.exit_code}
    print(json.dumps(seen, indent=2))
    is_right = seen["paid"] == paid == seen["payments_taken"] and not seen["failed"] and outcome.exit_code == 0
    return 0 if is_right else 1


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--seconds", type=float, default=120.0)
    parser.add_argument("--shoppers", type=int, default=200)
    parser.add_argument("--orders", action="store_true")
    parser.add_argument("--pages", action="store_true")
    parser.add_argument("--port", type=int, default=0, help=argparse.SUPPRESS)
    chosen = parser.parse_args()
    if chosen.port:
        print(json.dumps(run_shoppers(chosen.port, chosen).summary()))
    else:
        sys.exit(trio.run(main, chosen))
