"""Deploy code to three real nodes under load, again and again, and do whatever ``replog status`` advises.

    python -m tests.system.processes.repeated_deploys --changes 50 --comments 20

A deploy changes the price that a command returns and stores, or only a comment. Afterwards every acknowledged reply
must equal what is stored, and no node may have raised the alert.
"""

from __future__ import annotations

import argparse
import importlib
import itertools
import os
import random
import re
import signal
import sys
import tempfile
from collections import Counter
from contextlib import asynccontextmanager
from pathlib import Path

import trio

import replog
from replog.client.admin.status_poll import survey

SOURCE = """\
import replog


class Shop(replog.Service):  # deploy {number}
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


def write_code(folder, number, price):
    """Write a version of the service, and return its name."""
    (folder / f"prices_{number}.py").write_text(SOURCE.format(number=number, price=price))
    return f"prices_{number}:Shop"


class Operator:
    """Deploys to a cluster and follows the advice of its status. ``followed`` counts each kind of advice."""

    def __init__(self, cluster, client, folder):
        self.cluster, self._client, self._folder = cluster, client, folder
        self._shop = importlib.import_module("prices_0").Shop
        self._number, self._price = 0, 100
        self._machines = dict.fromkeys(cluster.nodes, "prices_0:Shop")
        self._by_fingerprint = {}
        self._orders = itertools.count()
        self.told = {}
        self.followed = Counter()

    async def buy_forever(self):
        for order in self._orders:
            self.told[order] = await self._client.call(self._shop.buy, order)
            await trio.sleep(random.random() / 100)

    async def status(self):
        report = await survey(self.cluster.endpoints, timeout_s=10)
        for member in report.members:
            if member.versions is not None:
                self._by_fingerprint[member.versions.code] = member.versions.machine
        return report

    async def until(self, is_true):
        with trio.fail_after(DEADLINE_S):
            while not is_true(report := await self.status()):  # noqa: ASYNC110 - other processes
                await trio.sleep(0.1)
        return report

    async def start(self, names, machine):
        async with trio.open_nursery() as nursery:
            for name in names:
                self._machines[name] = machine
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

    def new_code(self, *, is_changed):
        self._number, self._price = self._number + 1, self._price + is_changed
        return write_code(self._folder, self._number, self._price)

    async def deploy(self, way, *, is_changed):
        """Deploy new code in one of the ``WAYS``, and return once every node runs it."""
        machine, names = self.new_code(is_changed=is_changed), await self.stop_all(way)
        if way == "rolling":
            for name in names:
                await self._restart(name, machine)
                await self.until(lambda report: report.can_write)
        elif way.endswith("late"):
            late = random.choice([names[0], names[-1], names[-1]])
            await self.start([name for name in names if name != late], machine)
            told = len(self.told)
            report = await self.until(lambda report: report.verdict == "halted" or len(self.told) > told)
            self.followed["start the member"] += any(step.startswith(f"start {late} ") for step in report.next_steps)
            await self.start([late], machine)
        else:
            await self.start(names, machine)
        await self.finish(machine)

    async def finish(self, machine):
        """Follow the advice until every node runs ``machine``, and replies need no guard."""
        with trio.fail_after(DEADLINE_S):
            while True:
                told = len(self.told)
                await trio.sleep(0.2)
                report = await self.status()
                advice = "\n".join(report.next_steps)
                if found := re.search(r"^restart (n\d) with the previous code, .* fingerprint (\S+)\.$", advice, re.M):
                    assert report.verdict == "halted"
                    assert not report.can_write
                    self.followed["start the previous code"] += 1
                    await self._restart(found[1], self._by_fingerprint[found[2]])
                    await self.until(lambda report, told=len(self.told): report.can_write and len(self.told) > told)  # noqa: B008
                    await self._restart(found[1], machine)
                elif report.verdict == "healthy" and len(self.told) > told:
                    assert set(self._machines.values()) == {machine}
                    if not any(member.versions.is_guarded for member in report.members):
                        return

    async def taken_back(self):
        """Return the acknowledged orders since the last call whose stored price differs, with both prices."""
        told, self.told = self.told, {}
        self.followed["replies checked"] += len(told)
        stored = await self._client.call(self._shop.prices, list(told))
        return {order: (told[order], price) for order, price in zip(told, stored, strict=True) if told[order] != price}

    def alerts(self):
        logs = (self.cluster.log_path(name).read_text() for name in self.cluster.nodes)
        return sum(text.count("slots_unverified") for text in logs)


@asynccontextmanager
async def cluster_under_load(folder):
    """Yield an ``Operator``. The caller must have put ``folder`` on ``sys.path`` and on ``PYTHONPATH``."""
    machine = write_code(folder, 0, 100)
    importlib.invalidate_caches()
    async with (
        replog.local_cluster(state_machine=machine, data_dir=folder / "cluster") as cluster,
        cluster.client(options=PATIENT) as client,
        trio.open_nursery() as nursery,
    ):
        operator = Operator(cluster, client, folder)
        for _ in range(8):
            nursery.start_soon(operator.buy_forever)
        yield operator
        nursery.cancel_scope.cancel()


async def _run(folder, changes, comments):
    async with cluster_under_load(folder) as operator:
        for is_changed, count in ((True, changes), (False, comments)):
            operator.followed.clear()
            for way in itertools.islice(itertools.cycle(WAYS), count):
                await operator.deploy(way, is_changed=is_changed)
                wrong = await operator.taken_back()
                print(
                    f"{way}: {len(wrong)} taken back, {operator.alerts()} alerts, {dict(operator.followed)}", flush=True
                )
                if wrong or operator.alerts() or (not is_changed and operator.followed["start the previous code"]):
                    return 1
    return 0


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--changes", type=int, default=50, help="deploys that change behaviour")
    parser.add_argument("--comments", type=int, default=20, help="deploys that change only a comment")
    arguments = parser.parse_args()
    folder = Path(tempfile.mkdtemp(prefix="replog-deploys-"))
    print(f"the nodes' logs are kept in {folder}")
    sys.path.insert(0, str(folder))
    os.environ["PYTHONPATH"] = str(folder)
    return trio.run(_run, folder, arguments.changes, arguments.comments)


if __name__ == "__main__":
    sys.exit(main())
