"""The shop's typed client: one method per command and query, with automatic paging."""

import pytest

from shop_sm.answers import CartAnswer, CustomerAnswer, NotFound, OrderAnswer, ProductAnswer, StockAnswer
from shop_sm.client import ShopClient
from shop_sm.commands import PutProduct, RegisterCustomer, ShipOrder
from shop_sm.order_status import Status
from shop_sm.results import (
    CartChanged,
    CustomerRegistered,
    InvalidField,
    LinesCancelled,
    LinesRefunded,
    OrderAdvanced,
    OrderPlaced,
    OutOfStock,
    PriceChanged,
    ProductStored,
    TermsSet,
    UnknownOrder,
)

from .memory_log import MemoryLog


async def opened_shop() -> ShopClient:
    shop = ShopClient(MemoryLog())
    await shop.put_product("tea", "Tea", 250, "USD", "https://shop.example/tea.jpg")
    await shop.adjust_stock("tea", 1_000, "delivery-1")
    await shop.register_customer("ann", "Ann")
    return shop


async def test_typed_calls_take_an_order_from_placement_to_delivery() -> None:
    """The client takes an order from placement to delivery, and each call returns a typed result."""
    shop = await opened_shop()
    placed = await shop.place_order("o-1", "ann", [("tea", 2)])
    assert isinstance(placed, OrderPlaced)
    paid = await shop.pay_order("o-1", placed.total_minor, placed.currency, "payment-1")
    assert isinstance(paid, OrderAdvanced)
    for step in (shop.ship_order, shop.deliver_order):
        assert isinstance(await step("o-1"), OrderAdvanced)
    order = await shop.order("o-1")
    assert isinstance(order, OrderAnswer)
    assert order.status is Status.DELIVERED
    assert isinstance(await shop.place_order("o-2", "ann", [("tea", 999)]), OutOfStock)
    assert isinstance(await shop.cancel_order("o-9"), UnknownOrder)


async def test_the_client_covers_checkout_partial_cancellation_and_refund() -> None:
    """The client covers sign-up, a cart with tax and shipping, checkout, partial cancellation and refund."""
    shop = await opened_shop()
    assert isinstance(await shop.sign_up("bea", "Bea", "$argon2id$"), CustomerRegistered)
    assert isinstance(await shop.set_terms("USD", 100_000, shipping_minor=500, free_from_minor=10_000), TermsSet)
    assert isinstance(await shop.set_cart("bea", "tea", 4), CartChanged)
    cart = await shop.cart("bea")
    assert isinstance(cart, CartAnswer)
    assert cart.total_minor == 1_650  # 1,000 of goods, 500 of shipping, and 10 % on both
    bought = [(line.product.sku, line.quantity) for line in cart.lines]
    assert isinstance(await shop.check_out("o-1", "bea", bought, total_minor=1), PriceChanged)
    placed = await shop.check_out("o-1", "bea", bought, total_minor=cart.total_minor, cart=cart.revision)
    assert isinstance(placed, OrderPlaced)
    await shop.pay_order("o-1", placed.total_minor, placed.currency, "payment-1")
    cancelled = await shop.cancel_lines("o-1", "too-much", [("tea", 1)])
    assert isinstance(cancelled, LinesCancelled)
    assert cancelled.is_owed
    assert isinstance(await shop.refund_lines("o-1", "too-much"), LinesRefunded)


async def test_queries_return_typed_answers() -> None:
    """A query returns a typed answer, or ``NotFound`` if the record does not exist."""
    shop = await opened_shop()
    assert isinstance(await shop.product("tea"), ProductAnswer)
    assert isinstance(await shop.product("cup"), NotFound)
    assert await shop.stock("tea") == StockAnswer("tea", 1_000, 0, 0, 1_000)
    assert isinstance(await shop.customer(name="Ann"), CustomerAnswer)
    assert (await shop.totals()).product_count == 1


async def test_iterators_fetch_pages_transparently() -> None:
    """The client's iterators fetch pages transparently: 250 orders arrive newest first, though a page holds 100."""
    shop = await opened_shop()
    for number in range(250):
        await shop.place_order(f"o-{number:03}", "ann", [("tea", 1)])
    seen = [order.order async for order in shop.orders_of("ann")]
    assert seen == [f"o-{number:03}" for number in reversed(range(250))]
    assert len([order async for order in shop.orders_at(Status.PLACED)]) == 250
    assert [day.orders async for day in shop.days()] == [250]
    assert [product.sku async for product in shop.low_stock(10_000)] == ["tea"]


@pytest.mark.parametrize("page_max", [1, 2, 1_000])
async def test_debts_lists_each_order_with_a_refund_due_once(monkeypatch: pytest.MonkeyPatch, page_max: int) -> None:
    """``debts`` lists each order with a full or partial refund due once, across statuses, days and currencies."""
    monkeypatch.setattr("shop_sm.model.refunds_due.PAGE_MAX", page_max)
    shop = await opened_shop()
    await shop.put_product("cup", "Cup", 100, "EUR")
    await shop.adjust_stock("cup", 1_000, "delivery-1")
    owed = {}
    for day in (100, 101):
        for sku, price_minor, currency in (("tea", 250, "USD"), ("cup", 100, "EUR")):
            for what in ("fine", "cancelled", "reduced", "returned", "refunded", "halfway", "unpaid"):
                order = f"{day}-{sku}-{what}"
                await shop.place_order(order, "ann", [(sku, 3)], booked_day=day)
                if what != "unpaid":
                    await shop.pay_order(order, 3 * price_minor, currency, order)
                if what in ("reduced", "halfway"):
                    await shop.cancel_lines(order, "part", [(sku, 1)])
                if what in ("cancelled", "refunded", "halfway", "unpaid"):
                    await shop.cancel_order(order)
                if what == "returned":
                    await shop.ship_order(order)
                    await shop.return_lines(order, "part", [(sku, 2)])
                if what in ("refunded", "halfway"):
                    await shop.refund_order(order)
                pieces = {"cancelled": 3, "reduced": 1, "returned": 2, "halfway": 1}.get(what, 0)
                owed |= {order: pieces * price_minor} if pieces else {}
    found = [(order.order, order.owed_minor) async for order in shop.debts()]
    assert dict(found) == owed
    assert len(found) == len(owed)


async def test_debts_finds_an_order_that_is_shipped_during_the_listing() -> None:
    shop = await opened_shop()
    for day, order in enumerate(("o-1", "o-2"), 100):
        await shop.place_order(order, "ann", [("tea", 2)], booked_day=day)
        await shop.pay_order(order, 500, "USD", order)
        await shop.cancel_lines(order, "part", [("tea", 1)])
    debts = shop.debts()
    assert (await anext(debts)).order == "o-1"
    await shop.ship_order("o-2")
    assert [order.order async for order in debts] == ["o-2"]


async def test_a_batch_has_a_result_for_each_command_or_one_refusal() -> None:
    """``run_batch`` returns one result per command, or a single refusal if the batch is too large."""
    shop = await opened_shop()
    results = await shop.run_batch([PutProduct("cup", "Cup", 1, "USD"), ShipOrder("o-1")])
    assert [type(result) for result in results] == [ProductStored, UnknownOrder]
    assert [type(result) for result in await shop.run_batch([RegisterCustomer("b", "B")] * 300)] == [InvalidField]


async def test_a_refusal_names_the_field_that_has_the_wrong_type() -> None:
    shop = await opened_shop()
    refusals = [
        await shop.put_product("tea", "Tea", 2.50, "USD"),
        await shop.place_order("o-1", "ann", [("tea", 1), ("tea", "2")]),
        await shop.set_address("o-1", None),  # this command also needs version 2
        *await shop.run_batch([ShipOrder("o-1"), RegisterCustomer(7, "Bea")]),
    ]
    assert [one.field for one in refusals] == ["price_minor", "quantity", "ship_to", "customer"]
