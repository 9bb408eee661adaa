"""A new version of a service ships to three replica processes while a client of the old version keeps calling."""

import json
import sys
from datetime import timedelta
from decimal import Decimal
from pathlib import Path

import pytest
import trio

import replog
from replog.client import ask_status
from tests.unit.service import shop_v1, shop_v2

from .test_deploys import PATIENT, SETTINGS, deploy, until, until_deployed

pytestmark = pytest.mark.processes

V1, V2 = shop_v1.Shop, shop_v2.Shop
CUSTOMERS = ("ann", "bob", "cy")


class OldClient:
    """Calls the renamed method, the one with a changed parameter and result, and those with a migrated row.

    Any failed call or wrong result ends the test.
    """

    def __init__(self, client: replog.Client) -> None:
        self._client = client
        self.rounds = dict.fromkeys(CUSTOMERS, 0)
        self.is_stopping = False

    async def run(self, name: str) -> None:
        call = self._client.call
        await call(V1.open, f"{name}'s timers")
        while not self.is_stopping:
            paid = self.rounds[name]
            assert await call(V1.open, name) == shop_v1.Account(name, paid)
            assert await call(V1.pay, name, cents=1) == shop_v1.Receipt(sum=paid + 1)
            assert await call(V1.find, [name]) == [shop_v1.Account(name, paid + 1)]
            await call(V1.save, shop_v1.Account(name, paid + 1))
            await call(V1.pay_later, f"{name}'s timers", paid + 1, timedelta(seconds=1))
            self.rounds[name] += 1
            await trio.sleep(0.01)

    async def until_it_has_called(self) -> None:
        before = dict(self.rounds)

        async def has_called() -> bool:
            return all(self.rounds[name] > before[name] + 1 for name in CUSTOMERS)

        await until(has_called)


async def upgrade_status(endpoints: tuple[str, ...], *options: str) -> str:
    command = [sys.executable, "-m", "replog", "upgrade", "status", "--timeout=60", "--endpoints", ",".join(endpoints)]
    return (await trio.run_process([*command, *options], capture_stdout=True)).stdout.decode()


@pytest.mark.slow
async def test_renames_and_changed_types_ship_with_no_failed_call(tmp_path: Path) -> None:
    async with (
        replog.local_cluster(state_machine=f"{V1.__module__}:Shop", data_dir=tmp_path, settings=SETTINGS) as cluster,
        cluster.client(options=PATIENT) as client,
    ):
        old = OldClient(client)
        async with trio.open_nursery() as load:
            for name in CUSTOMERS:
                load.start_soon(old.run, name)
            for node in cluster.nodes:
                await old.until_it_has_called()
                await deploy(cluster, node, f"{V2.__module__}:Shop")
            await until_deployed(cluster)
            await client.activate_version(2, timeout=120)
            await old.until_it_has_called()
            assert await client.call(V2.create, "dee") == shop_v2.Account("dee", 0)
            assert await client.call(V2.pay, "dee", Decimal("2.5")) == shop_v2.Receipt(total=Decimal("2.5"))
            old.is_stopping = True

        async def have_all_timers_run() -> bool:
            found = await client.call(V2.find, [f"{name}'s timers" for name in CUSTOMERS])
            return [one.cents for one in found if one] == [sum(range(count + 1)) for count in old.rounds.values()]

        await until(have_all_timers_run)
        for node in cluster.nodes:
            assert (await ask_status(cluster.endpoint(node), timeout=30)).counters["commands_failed"] == 0
        ages_s = json.loads(await upgrade_status(cluster.endpoints, "--json"))["client_versions"]
        assert list(ages_s) == ["1", "2"]
        assert "clients of version 1: last call" in await upgrade_status(cluster.endpoints)
