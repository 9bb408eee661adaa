"""Runs the sandbox tests that ship with ``examples/typed_shop``, and further tests of its rules and its workers."""

from collections.abc import Awaitable, Callable
from datetime import timedelta
from unittest.mock import Mock, call

import pytest
import trio

import replog
from examples.typed_shop import worker
from examples.typed_shop.partners import Bank
from examples.typed_shop.shop import PAGE_ROWS, Product, Sales, Shop
from examples.typed_shop.test_shop import *  # noqa: F403
from examples.typed_shop.test_shop import run_workers
from replog.testing import Sandbox

DAY = timedelta(days=1)


def run_worker(shop: Sandbox, work: Callable[[replog.Client], Awaitable[None]]) -> None:
    """Run a worker for one minute of log time."""
    with shop.until_idle(timedelta(minutes=1)):
        trio.run(work, shop.async_client())


def test_a_changed_product_keeps_its_stock_and_its_orders_keep_their_total(shop: Sandbox) -> None:
    order_id = shop.call(Shop.place_order, "ann", {"tea": 2})
    shop.call(Shop.put_product, "tea", "Green tea", 300)
    assert shop.call(Shop.product, "tea") == Product("Green tea", 300, received=50, in_stock=48)
    assert shop.call(Shop.pay, order_id).total_cents == 500


def test_a_cancelled_order_puts_its_units_back_once(shop: Sandbox) -> None:
    order_id = shop.call(Shop.place_order, "ann", {"tea": 2})
    shop.call(Shop.cancel_order, order_id)
    shop.advance(DAY)
    assert (shop.call(Shop.order, order_id).state, shop.call(Shop.product, "tea").in_stock) == ("cancelled", 50)


def test_the_catalogue_continues_after_its_cursor(shop: Sandbox) -> None:
    for number in range(PAGE_ROWS):
        shop.call(Shop.put_product, f"cup-{number}", "Cup", 100)
    second = shop.call(Shop.catalogue, shop.call(Shop.catalogue).cursor)
    assert [sku for sku, _ in second.rows] == ["mug", "tea"]


def test_a_sale_counts_on_the_day_of_its_payment(shop: Sandbox) -> None:
    next_day = shop.now.date() + DAY
    shop.advance(DAY - timedelta(minutes=1))  # a sandbox starts at midnight
    order_id = shop.call(Shop.place_order, "ann", {"tea": 1})
    shop.advance(timedelta(minutes=1))
    shop.call(Shop.pay, order_id)
    assert shop.call(Shop.recent_sales) == {next_day: Sales(orders=1, units=1, cents=250)}


def test_recent_sales_are_those_of_the_latest_days_that_had_any(shop: Sandbox) -> None:
    for units in (1, 2, 3):
        shop.call(Shop.pay, shop.call(Shop.place_order, "ann", {"tea": units}))
        shop.advance(2 * DAY)
    assert {sales.units for sales in shop.call(Shop.recent_sales, 2).values()} == {2, 3}


def test_a_receipt_that_could_not_be_sent_is_sent_again(shop: Sandbox, monkeypatch: pytest.MonkeyPatch) -> None:
    send = Mock(side_effect=[OSError("the message was not sent"), None])
    monkeypatch.setattr(worker, "print", send, raising=False)
    shop.call(Shop.pay, shop.call(Shop.place_order, "ann", {"tea": 1}))
    run_worker(shop, lambda client: worker.charge(client, Bank()))
    run_worker(shop, worker.send_receipts)
    assert send.mock_calls == [call("to ann: order 1 is paid, $2.50", flush=True)] * 2
    assert shop.call(Shop.receipts.scan) == []


@pytest.mark.slow
def test_a_charge_whose_replies_are_all_lost_is_voided_by_its_key(shop: Sandbox) -> None:
    class Mute(Bank):
        async def charge(self, customer: str, cents: int, *, key: int) -> str:
            await super().charge(customer, cents, key=key)
            raise TimeoutError

    order_id = shop.call(Shop.place_order, "ann", {"tea": 1})
    shop.call(Shop.pay, order_id)
    bank = Mute()
    with shop.until_idle():
        trio.run(worker.charge, shop.async_client(), bank)
    started = shop.now
    while job := shop.call(Shop.charges.get, 1):
        shop.advance(job.until - shop.now)
        shop.call(Shop.charges.fail, 1, shop.call(Shop.charges.take, has_result=True).attempt)
    assert shop.now - started > timedelta(hours=6)
    assert (shop.call(Shop.order, order_id).state, bank.balance_cents) == ("refunding", 250)
    run_workers(shop, bank)
    assert (shop.call(Shop.order, order_id).state, bank.balance_cents) == ("refunded", 0)


def test_two_workers_schedule_one_report_a_day(shop: Sandbox) -> None:
    for _ in range(2):
        run_worker(shop, worker.send_reports)
    shop.advance(2 * DAY)
    assert [job.value for job in shop.call(Shop.reports.scan)] == ["owner"] * 2


def test_the_nightly_report_has_the_sales(shop: Sandbox, capsys: pytest.CaptureFixture[str]) -> None:
    today = shop.now.date()
    for _ in range(2):
        shop.call(Shop.pay, shop.call(Shop.place_order, "ann", {"tea": 3}))
    shop.call(Shop.reports.push, "owner")
    run_worker(shop, worker.send_reports)
    assert capsys.readouterr().out == f"to owner: {today} had 2 orders for $15.00\n"
