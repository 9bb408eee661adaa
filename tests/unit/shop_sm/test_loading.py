"""A load records each order exactly once, despite failures, interruptions, repeats and edits."""

import random

import anyio
import attrs
import pytest

from shop_sm.client import ShopClient
from shop_sm.commands import RegisterCustomer
from shop_sm.order_status import Status
from shop_sm.tools.cdnow_dataset import Import, KnownTotals, Purchase, read_purchases, sample_file, totals_of
from shop_sm.tools.cdnow_import import Loader

from .memory_log import MemoryLog
from .shop_under_test import ShopUnderTest


def first_orders(count: int) -> Import:
    with sample_file() as path:
        return Import("sample", read_purchases(path)[:count])


def reported_totals(shop: ShopUnderTest) -> KnownTotals:
    totals = shop.totals()
    (row,) = totals.currencies
    return KnownTotals(row.orders, totals.customer_count, row.units, row.revenue_minor)


@pytest.mark.slow
async def test_loading_the_whole_sample_gives_the_exact_totals() -> None:
    """6,919 orders loaded 256 at a time show exactly the known totals, with nothing left in stock."""
    imported, log = first_orders(10_000), MemoryLog()
    progress = await Loader(ShopClient(log), imported).load()
    assert (progress.done, progress.refused) == (6_919, 0)
    assert reported_totals(log.shop) == totals_of(imported.purchases)
    assert log.shop.totals().currencies[0].revenue_minor == 24_409_194
    assert log.shop.violations() == []


@pytest.mark.slow
async def test_failures_neither_lose_nor_duplicate_an_order(autojump_clock: object) -> None:
    """The load gives the file's totals although a fifth of the commands fail, half of them after being applied."""
    imported, log = first_orders(600), MemoryLog(trouble=0.2)
    progress = await Loader(ShopClient(log), imported, outstanding=32).load()
    assert progress.repeats > 50
    assert reported_totals(log.shop) == totals_of(imported.purchases)
    assert log.shop.violations() == []


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
async def test_an_interrupted_load_resumes_and_gives_the_exact_totals(seed: int, autojump_clock: object) -> None:
    """A load that is cancelled several times at random points resumes and ends with the file's totals."""
    rng = random.Random(seed)
    imported, log = first_orders(600), MemoryLog(ShopUnderTest(version=1 + seed % 2), trouble=0.05)
    resumed_at = []
    for _ in range(4):
        log.stop_after = log.submitted + rng.randrange(10, 400)
        with anyio.move_on_after(30):
            await Loader(ShopClient(log), imported, outstanding=16, as_history=True).load()
    log.stop_after = None
    progress = await Loader(ShopClient(log), imported, outstanding=16, as_history=True).load()
    resumed_at.append(progress.resumed_at)
    assert reported_totals(log.shop) == totals_of(imported.purchases)
    assert resumed_at[-1] > 0
    assert log.shop.violations() == []


@pytest.mark.slow
async def test_a_finished_load_run_again_sends_nothing() -> None:
    imported, log = first_orders(300), MemoryLog()
    await Loader(ShopClient(log), imported, outstanding=8).load()
    before = log.submitted
    progress = await Loader(ShopClient(log), imported, outstanding=8).load()
    assert (log.submitted, progress.resumed_at, progress.done) == (before, 300, 300)


@pytest.mark.slow
async def test_lines_appended_to_a_file_are_loaded() -> None:
    """Lines added at the end are loaded, with their new customers and products."""
    log = MemoryLog()
    for count in (40, 100, 101, 160, 160):
        imported = first_orders(count)
        progress = await Loader(ShopClient(log), imported, outstanding=8).load()
        assert (progress.refusals, progress.differences.count) == ([], 0)
        assert reported_totals(log.shop) == totals_of(imported.purchases)
        assert not any(log.shop.stock(command.sku)[0] for command in imported.catalogue())
    assert log.shop.violations() == []


@pytest.mark.slow
async def test_refused_orders_are_counted_and_the_reason_is_reported() -> None:
    """The first customer's name is taken, so only that customer's orders are refused."""
    imported, log = first_orders(20), MemoryLog()
    first = imported.purchases[0].customer
    log.shop.do(RegisterCustomer("somebody", f"CDNOW customer {first}"))
    progress = await Loader(ShopClient(log), imported).load()
    assert progress.refused == sum(one.customer == first for one in imported.purchases)
    assert progress.refusals[0].startswith("customers: another customer is called CDNOW customer")


@pytest.mark.parametrize("version", [1, 2])
@pytest.mark.parametrize(("edit", "lines"), [("correct", [10]), ("move up", [20]), ("move down", [1]), ("cut", [20])])
async def test_an_edited_file_is_reported_by_line_and_not_loaded(version: int, edit: str, lines: list[int]) -> None:
    """All orders are equal, so a moved line shows only at the start or the end of the file."""
    loaded = [Purchase(line, "1", 9_862, 1, 100) for line in range(1, 21)]
    edited = {
        "correct": [
            *(attrs.evolve(one, cents=999 if one.line == 10 else 100) for one in loaded),
            Purchase(21, "2", 1, 1, 1),
        ],
        "move up": [*loaded[:19], Purchase(22, "1", 9_862, 1, 100)],
        "move down": [attrs.evolve(one, line=one.line + 1) for one in loaded],
        "cut": loaded[:19],
    }[edit]
    log = MemoryLog(ShopUnderTest(version=version))
    await Loader(ShopClient(log), Import("file", loaded), as_history=True).load()
    before = log.submitted
    loader = Loader(ShopClient(log), Import("file", edited), as_history=True)
    differences = (await loader.load()).differences.texts()
    assert [text.partition(":")[0] for text in differences] == [f"line {line}" for line in lines]
    assert log.submitted == before
    assert (await loader.read_back()).currencies["USD"].revenue_minor == 2_000


@pytest.mark.slow
async def test_a_history_load_marks_orders_delivered_and_lists_no_products() -> None:
    imported, log = first_orders(50), MemoryLog(ShopUnderTest(version=2))
    await Loader(ShopClient(log), imported, as_history=True).load()
    assert reported_totals(log.shop) == totals_of(imported.purchases)
    assert (log.shop.totals().product_count, log.shop.totals().currencies[0].by_status[Status.DELIVERED]) == (0, 50)


@pytest.mark.slow
async def test_a_version_1_load_resumes_as_paid_and_can_be_marked_delivered() -> None:
    log = MemoryLog(ShopUnderTest(version=2))
    await Loader(ShopClient(log), first_orders(30)).load()
    loader = Loader(ShopClient(log), first_orders(50), as_history=True)
    await loader.load()
    assert log.shop.totals().currencies[0].by_status[Status.PAID] == 50
    await loader.mark_delivered()
    assert log.shop.totals().currencies[0].by_status[Status.DELIVERED] == 50
    assert {product.is_withdrawn async for product in ShopClient(log).products()} == {True}
    assert reported_totals(log.shop) == totals_of(first_orders(50).purchases)
