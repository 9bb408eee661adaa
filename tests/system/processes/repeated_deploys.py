"""Deploy code to three real nodes under load, again and again.

    python -m tests.system.processes.repeated_deploys --deploys 50

Each deploy changes the price that a command returns and stores. Afterwards every acknowledged reply must equal what is
stored, and the nodes must have the same digest.
"""

import argparse
import importlib
import itertools
import os
import random
import signal
import sys
import tempfile
from contextlib import asynccontextmanager
from pathlib import Path

import trio

import replog
from replog.client.admin.status_poll import survey

from .load import settled

SOURCE = """\
import replog


class Shop(replog.Service):
    orders = replog.Table[int, int]()

    @replog.command
    def buy(self, order: int) -> int:
        self.orders[order] = {price}
        return {price}

    @replog.query
    def prices(self, orders: list[int]) -> list[int | None]:
        return [self.orders.get(order) for order in orders]
"""
WAYS = ("rolling", "sigterm", "kill", "sigterm, one late", "kill, one late")
PATIENT = replog.ClientOptions(timeout_s=600.0)
DEADLINE_S = 180
FIRST_PRICE = 100


def write_code(folder, price):
    """Write a version of the service, and return its name."""
    (folder / f"prices_{price}.py").write_text(SOURCE.format(price=price))
    return f"prices_{price}:Shop"


class Operator:
    """Deploys to a cluster under load. ``told`` has the price that each order was acknowledged with."""

    def __init__(self, cluster, client, folder):
        self.cluster = cluster
        self.price = FIRST_PRICE
        self.told = {}
        self._client = client
        self._folder = folder
        self._shop = importlib.import_module(f"prices_{FIRST_PRICE}").Shop
        self._orders = itertools.count()

    async def buy_forever(self):
        for order in self._orders:
            self.told[order] = await self._client.call(self._shop.buy, order)
            await trio.sleep(random.random() / 100)

    async def until(self, is_true):
        with trio.fail_after(DEADLINE_S):
            while not is_true(report := await survey(self.cluster.endpoints, timeout_s=10)):  # noqa: ASYNC110
                await trio.sleep(0.1)
        return report

    async def until_new_price(self):
        await self.until(lambda _report: self.price in self.told.values())

    async def start(self, names, machine):
        async with trio.open_nursery() as nursery:
            for name in names:
                nursery.start_soon(lambda name=name: self.cluster.start(name, timeout_s=120, state_machine=machine))

    async def _restart(self, name, machine):
        assert await self.cluster.stop(name, timeout_s=120) == 0
        await self.start([name], machine)

    async def stop_all(self, way):
        """Stop the nodes under load, the leader last, and return them in that order."""
        wanted = len(self.told) + 50
        report = await self.until(lambda report: report.verdict == "healthy" and len(self.told) >= wanted)
        names = sorted(random.sample(self.cluster.nodes, 3), key=lambda name: name == report.leader)
        is_in_turn = way.startswith("sigterm") and random.random() < 0.5
        for name in names if way != "rolling" else ():
            self.cluster.kill(name, signal.SIGKILL if way.startswith("kill") else signal.SIGTERM)
            if is_in_turn:
                await self.cluster.wait_ended(name, timeout_s=120)
        for name in names if way != "rolling" else ():
            await self.cluster.wait_ended(name, timeout_s=120)
        return names

    async def deploy(self, way):
        """Deploy a higher price in one of the ``WAYS``, and return once every node runs it."""
        self.price += 1
        machine = write_code(self._folder, self.price)
        names = await self.stop_all(way)
        if way == "rolling":
            for name in names:
                await self._restart(name, machine)
                await self.until(lambda report: report.can_write)
        elif way.endswith("late"):
            late = random.choice([names[0], names[-1], names[-1]])
            await self.start([name for name in names if name != late], machine)
            await self.until_new_price()  # a quorum serves without the late node
            await self.start([late], machine)
        else:
            await self.start(names, machine)
        await self.until_new_price()
        await self.until(lambda report: report.verdict == "healthy")

    async def taken_back(self):
        """Return the acknowledged orders since the last call whose stored price differs, with both prices."""
        told, self.told = self.told, {}
        stored = await self._client.call(self._shop.prices, list(told))
        return {order: (told[order], price) for order, price in zip(told, stored, strict=True) if told[order] != price}


@asynccontextmanager
async def cluster_under_load(folder):
    """Yield an ``Operator``. The caller must have put ``folder`` on ``sys.path`` and on ``PYTHONPATH``."""
    machine = write_code(folder, FIRST_PRICE)
    importlib.invalidate_caches()
    async with (
        replog.local_cluster(state_machine=machine, data_dir=folder / "cluster") as cluster,
        cluster.client(options=PATIENT) as client,
    ):
        operator = Operator(cluster, client, folder)
        async with trio.open_nursery() as nursery:
            for _ in range(8):
                nursery.start_soon(operator.buy_forever)
            yield operator
            nursery.cancel_scope.cancel()
        await settled(cluster)


async def _run(folder, deploys):
    async with cluster_under_load(folder) as operator:
        for way in itertools.islice(itertools.cycle(WAYS), deploys):
            await operator.deploy(way)
            wrong = await operator.taken_back()
            print(f"{way}: {len(wrong)} taken back", flush=True)
            if wrong:
                return 1
    return 0


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--deploys", type=int, default=50, help="the number of deploys")
    arguments = parser.parse_args()
    folder = Path(tempfile.mkdtemp(prefix="replog-deploys-"))
    print(f"the nodes' logs are kept in {folder}")
    sys.path.insert(0, str(folder))
    os.environ["PYTHONPATH"] = str(folder)
    return trio.run(_run, folder, arguments.deploys)


if __name__ == "__main__":
    sys.exit(main())
