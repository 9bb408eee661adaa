"""The order import keeps few orders in flight unless the cluster is distant, and the export fetches ahead."""

import pytest
import trio

from replog.cli.kit import ExitCode
from replog.errors import CommandFailed, Unavailable
from shop_sm.cli import import_export
from shop_sm.client import ShopClient
from shop_sm.tools.concurrent_requests import Sender

from .memory_log import MemoryLog
from .shop_under_test import ShopUnderTest


@pytest.fixture
def log() -> MemoryLog:
    return MemoryLog(ShopUnderTest(version=2))


def import_orders(shop, tmp_path, count):
    rows = "".join(f"o{number},,S,2026-02-20,1,2.00\n" for number in range(count))
    (path := tmp_path / "orders.csv").write_text("order,customer,sku,date,quantity,price\n" + rows)
    assert shop("order", "import", path, "--currency=USD").code == 0


def test_an_import_writes_small_batches(shop, tmp_path, monkeypatch):
    sizes, run = [], Sender.run
    monkeypatch.setattr(Sender, "run", lambda self, commands: sizes.append(len(commands)) or run(self, commands))
    import_orders(shop, tmp_path, 130)
    assert sizes[-3:] == [64, 64, 2]


@pytest.mark.parametrize(("trips_s", "count"), [([0.001, 0.001], 4), ([0.5, 0.001], 4), ([0.15, 0.15], 20)])
async def test_only_a_distant_cluster_gets_more_batches_at_a_time(log, monkeypatch, autojump_clock, trips_s, count):
    async def read(*_):
        await trio.sleep(next(delays_s))

    delays_s = iter(trips_s)
    monkeypatch.setattr(ShopClient, "orders_by_id", read)
    assert await Sender(ShopClient(log)).small_batches_in_flight() == count


@pytest.mark.parametrize(
    ("error", "code"), [(None, 0), (Unavailable("no leader"), 3), (CommandFailed("unknown"), ExitCode.REFUSED)]
)
def test_an_export_has_every_page_or_reports_the_error_of_a_later_one(shop, tmp_path, monkeypatch, error, code):
    async def ask(self, query):
        if error and query.cursor:
            raise error
        return await real_ask(self, query)

    import_orders(shop, tmp_path, 7)
    whole, real_ask = shop("order", "export").out, ShopClient.ask
    monkeypatch.setattr(import_export, "EXPORTED_PER_PAGE", 2)
    monkeypatch.setattr(ShopClient, "ask", ask)
    result = shop("order", "export")
    assert (result.code, result.out) == (code, "" if error else whole)
