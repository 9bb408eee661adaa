"""Unpaid orders expire by log time, earliest first, and a limited number per command."""

from shop_sm.commands import (
    Batch,
    CancelOrder,
    ExpireOrders,
    PayOrder,
    PlaceOrder,
    RefundOrder,
    RegisterCustomer,
    Wanted,
)
from shop_sm.limits import EXPIRED_PER_COMMAND_MAX
from shop_sm.order_status import Status
from shop_sm.results import OrderAdvanced, OrderPlaced, OrdersExpired, OutOfStock, RefundOwed, TransitionRefused

from .shop_under_test import ShopUnderTest, stocked_shop


def place(shop: ShopUnderTest, order: str, pay_within_ms: int, quantity: int = 1) -> None:
    placed = shop.do(PlaceOrder(order, "ann", [Wanted("tea", quantity)], 0, pay_within_ms))
    assert isinstance(placed, OrderPlaced), placed


def test_an_overdue_order_releases_its_stock_at_the_next_command() -> None:
    """An unpaid order reserves its stock until one millisecond before its deadline, and releases it at the deadline."""
    shop = stocked_shop()
    place(shop, "o-1", 1_000, quantity=10)
    shop.now_ms += 999
    assert shop.do(PlaceOrder("o-2", "ann", [Wanted("tea", 1)])) == OutOfStock("tea", 1, 0)
    shop.now_ms += 1
    assert isinstance(shop.do(PlaceOrder("o-2", "ann", [Wanted("tea", 1)])), OrderPlaced)
    assert shop.totals().currencies[0].by_status[Status.EXPIRED] == 1
    assert shop.violations() == []


def test_a_late_payment_is_a_refund_due_even_before_the_order_is_expired() -> None:
    """A payment after the deadline is recorded as a refund due, even if the order has not been expired yet."""
    shop = stocked_shop()
    for number in range(EXPIRED_PER_COMMAND_MAX + 2):
        place(shop, f"o-{number}", 1_000 + number)
    shop.now_ms += 10_000
    last = f"o-{EXPIRED_PER_COMMAND_MAX + 1}"
    for _time in range(2):
        assert shop.do(PayOrder(last, 250, "USD", "payment")) == RefundOwed(last, "payment")
    totals = shop.totals().currencies[0]
    assert totals.by_status[Status.EXPIRED] == EXPIRED_PER_COMMAND_MAX + 1
    assert (totals.by_status[Status.REFUND_DUE], totals.refund_due_minor, totals.revenue_minor) == (1, 250, 0)
    assert shop.do(RefundOrder(last)) == OrderAdvanced(last, Status.REFUNDED, shop.now_ms)
    assert shop.totals().currencies[0].refund_due_minor == 0
    assert shop.do(PayOrder(last, 250, "USD", "payment")) == RefundOwed(last, "payment")
    assert shop.violations() == []


def test_each_command_expires_a_bounded_number_of_orders_by_deadline() -> None:
    """Each command expires a bounded number of orders, by earliest deadline rather than by order of placement."""
    shop = stocked_shop()
    for number in range(10):
        place(shop, f"o-{number}", 1_000 - number)
    shop.now_ms += 1_000
    shop.do(RegisterCustomer("bob", "Bob"))
    assert shop.stock("tea") == (EXPIRED_PER_COMMAND_MAX, 10 - EXPIRED_PER_COMMAND_MAX, 0)
    assert shop.do(CancelOrder("o-9")) == TransitionRefused("o-9", Status.EXPIRED, "cancel")
    assert shop.stock("tea") == (2 * EXPIRED_PER_COMMAND_MAX, 10 - 2 * EXPIRED_PER_COMMAND_MAX, 0)
    assert shop.violations() == []


def test_expire_orders_obeys_its_limit_and_reports_if_more_are_overdue() -> None:
    """``ExpireOrders`` expires up to the requested number of orders and reports whether more are overdue."""
    shop = stocked_shop()
    for number in range(10):
        place(shop, f"o-{number}", 1_000)
    shop.now_ms += 1_000
    assert shop.do(ExpireOrders(3)) == OrdersExpired(3, True)
    assert shop.do(ExpireOrders(100)) == OrdersExpired(0, False)
    assert shop.stock("tea") == (10, 0, 0)
    assert shop.violations() == []


def test_paid_orders_do_not_expire() -> None:
    """An order that was paid in time does not expire, and the unpaid orders that fall due after it still do."""
    shop = stocked_shop()
    place(shop, "o-1", 1_000)
    place(shop, "o-2", 2_000)
    shop.do(PayOrder("o-1", 250, "USD", "payment"))
    shop.now_ms += 1_500
    shop.do(ExpireOrders(10))
    assert shop.stock("tea") == (8, 1, 1)
    place(shop, "o-3", 100)
    shop.now_ms += 500
    assert shop.do(Batch([ExpireOrders(10)])) is not None
    assert shop.stock("tea") == (9, 0, 1)
    assert shop.violations() == []
