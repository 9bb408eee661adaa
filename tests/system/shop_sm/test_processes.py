"""Tests of the shop on real replica processes: interrupted loads end exactly, and audits detect corruption."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio

from replog import LocalCluster, connect, local_cluster
from shop_sm import ShopClient
from shop_sm.answers import Totals
from shop_sm.cli.audit import audit_all
from shop_sm.commands import CancelOrder, CheckOut, ShipOrder, Wanted
from shop_sm.tools.cdnow_dataset import Import, read_purchases, sample_file, totals_of
from shop_sm.tools.cdnow_import import Loader
from tests.system.processes.load import settled

pytestmark = [pytest.mark.slow, pytest.mark.processes]

DEADLINE_S = 60


def shop(*words: object) -> list[str]:
    return [sys.executable, "-m", "shop_sm", *(str(word) for word in words)]


def environment() -> dict[str, str]:
    return {name: value for name, value in os.environ.items() if not name.startswith("REPLOG_")}


async def run_shop(cluster: LocalCluster, *words: object) -> tuple[int, dict[str, Any]]:
    """Run a ``shop`` command to completion, and return its exit code and JSON output."""
    done = await trio.run_process(
        shop(*words, "--endpoints", ",".join(cluster.endpoints), "--json"),
        capture_stdout=True,
        capture_stderr=True,
        check=False,
        env=environment(),
    )
    assert b"Traceback" not in done.stderr, done.stderr.decode()
    return done.returncode, json.loads(done.stdout)


@asynccontextmanager
async def opened_shop(cluster: LocalCluster) -> AsyncIterator[ShopClient]:
    async with connect(cluster.endpoints) as log:
        yield ShopClient(log)


def orders_in(totals: Totals) -> int:
    return sum(row.orders for row in totals.currencies)


async def load_first(cluster: LocalCluster, count: int) -> None:
    with sample_file() as path:
        imported = Import("sample", read_purchases(path)[:count])
    async with opened_shop(cluster) as client:
        await Loader(client, imported).load()


async def interrupt_load(cluster: LocalCluster, client: ShopClient, orders: int, by: signal.Signals) -> int:
    """Start ``shop load``, send it signal ``by`` once the shop has ``orders`` orders, and return its exit code."""
    command = shop("load", "--endpoints", ",".join(cluster.endpoints), "--outstanding", "64")
    quiet = partial(trio.run_process, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, check=False)
    async with trio.open_nursery() as nursery:  # waits for the process to exit
        process: trio.Process = await nursery.start(partial(quiet, command, env=environment()))
        with trio.fail_after(DEADLINE_S):
            while orders_in(await client.totals()) < orders:  # noqa: ASYNC110 - another process: no event to wait for
                await trio.sleep(0.001)
        process.send_signal(by)
    assert process.returncode is not None
    return process.returncode


async def test_a_load_resumed_after_sigint_and_sigkill_gives_exact_totals() -> None:
    """A load that is stopped by SIGINT, then by SIGKILL, and then run to completion gives the file's exact totals."""
    with sample_file() as path:
        known = totals_of(read_purchases(path))
    async with local_cluster(state_machine="shop_sm:Shop") as cluster:
        async with opened_shop(cluster) as client:
            assert await interrupt_load(cluster, client, 500, signal.SIGINT) == 130
            assert orders_in(await client.totals()) < known.orders
            assert await interrupt_load(cluster, client, 1_500, signal.SIGKILL) == -signal.SIGKILL
            assert orders_in(await client.totals()) < known.orders
            code, fields = await run_shop(cluster, "load")
            assert (code, fields["orders"], fields["refused"]) == (0, known.orders, 0)
            totals = await client.totals()
        (row,) = totals.currencies
        assert (row.orders, totals.customer_count) == (known.orders, known.customers)
        assert (row.units, row.revenue_minor) == (known.units, known.revenue_minor)
        await settled(cluster)
        assert (await run_shop(cluster, "audit"))[0] == 0


async def test_an_audit_compares_all_replicas_and_names_an_unreachable_one() -> None:
    """An audit checks all three replicas at one slot.

    With one replica down, it checks the other two, names the unreachable one and exits with 3. A single endpoint gives
    the same report.
    """
    async with local_cluster(state_machine="shop_sm:Shop") as cluster:
        await load_first(cluster, 300)
        await settled(cluster)
        code, fields = await run_shop(cluster, "audit")
        assert (code, fields["ok"], fields["disagreements"], fields["unreachable"]) == (0, True, [], {})
        assert [replica["node"] for replica in fields["replicas"]] == ["n1", "n2", "n3"]
        assert {replica["applied_through"] for replica in fields["replicas"]} == {fields["slot"]}
        assert all(replica["violations"] == [] for replica in fields["replicas"])

        cluster.kill("n2")
        await cluster.wait_ended("n2")
        slot = None
        while slot != (slot := (await settled(cluster))[0].applied_through):  # an election adds a slot
            code, fields = await run_shop(cluster, "audit", "--timeout", DEADLINE_S)
            through_n1 = await audit_all([cluster.endpoint("n1")], DEADLINE_S)
        assert (code, fields["ok"]) == (3, True)
        assert [replica["node"] for replica in fields["replicas"]] == ["n1", "n3"]
        assert list(fields["unreachable"]) == [cluster.endpoint("n2")]
        assert through_n1.fields() | {"schema": 1} == fields


async def test_an_audit_of_a_shop_that_loses_stock_exits_with_1() -> None:
    """The audit of a shop that loses stock exits with 1 and names the affected product on every replica."""
    async with local_cluster(state_machine="tests.unit.shop_sm.leaky_shop:LeakyShop") as cluster:
        async with opened_shop(cluster) as client:
            await client.put_product("tea", "Tea", 250, "USD")
            await client.adjust_stock("tea", 10, "delivery-1")
            await client.register_customer("ann", "Ann")
            await client.place_order("o-1", "ann", [("tea", 2)])
            await client.pay_order("o-1", 500, "USD", "payment-1")
            assert (await audit_all(cluster.endpoints, 10.0)).is_consistent
            await client.run_batch([ShipOrder("o-1")])
        await settled(cluster)
        code, fields = await run_shop(cluster, "audit")
        assert (code, fields["ok"]) == (1, False)
        for replica in fields["replicas"]:
            assert any("tea" in sentence for sentence in replica["violations"])


async def test_commands_fail_against_a_cluster_with_another_state_machine() -> None:
    """Against a cluster that runs another state machine, commands fail with an error that names ``shop_sm:Shop``."""
    async with local_cluster(replicas=1, state_machine="tests.unit.shop_sm.echo:Echo") as cluster:
        for words in (("totals",), ("audit",), ("product", "show", "tea"), ("customer", "add", "c", "--name", "C")):
            code, fields = await run_shop(cluster, *words)
            assert code != 0
            assert "shop_sm:Shop" in fields["error"]["message"]


async def test_after_an_erasure_no_file_has_a_forgotten_name_or_address(tmp_path: Path) -> None:
    name, address, other = "Quixana Vexley", "17 Zygote Wharf", "4 Bystander Lane"

    def found(folder: str) -> list[str]:
        data = b"".join(path.read_bytes() for path in (tmp_path / folder).rglob("*") if path.is_file())
        return [text for text in (name, name.lower(), address, other) if text.encode() in data]

    async def run_replog(*words: object) -> None:
        await trio.run_process([sys.executable, "-m", "replog", *map(str, words)], env=environment())

    async with local_cluster(state_machine="shop_sm:Shop", data_dir=tmp_path / "nodes") as cluster:
        async with opened_shop(cluster) as client:
            await client.put_product("tea", "Tea", 250, "USD")
            await client.adjust_stock("tea", 1_000, "delivery-1")
            for customer, called, ship_to in (("c-1", name, address), ("c-2", "Bob", other)):
                await client.sign_up(customer, called, "$argon2id$")
                orders = [
                    CheckOut(f"{customer}-{n}", customer, [Wanted("tea", 1)], ship_to=ship_to) for n in range(120)
                ]
                await client.run_batch([*orders, *(CancelOrder(order.order) for order in orders)])
        assert (await run_shop(cluster, "customer", "forget", "c-1"))[1]["addresses_removed"] == 120
        assert {name, address} <= set(found("nodes"))
        where = ("--endpoints", ",".join(cluster.endpoints))
        await run_replog("compact", "--erase", "--timeout", DEADLINE_S, *where)
        await run_replog("backup", "create", tmp_path / "backups", *where)
        assert (await audit_all(cluster.endpoints, DEADLINE_S)).is_consistent
    assert found("nodes") == found("backups") == [other]
