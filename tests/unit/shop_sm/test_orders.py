"""The rules of an order from placing to refund. Each step is atomic."""

import pytest

from shop_sm.answers import OrderAnswer
from shop_sm.commands import (
    AdjustStock,
    Batch,
    CancelOrder,
    DeliverOrder,
    PayOrder,
    PlaceOrder,
    PutProduct,
    RefundOrder,
    ShipOrder,
    SingleCommand,
    TryPayment,
    Wanted,
    WithdrawProduct,
)
from shop_sm.limits import PAYMENTS_TRIED_MAX
from shop_sm.order_status import Action, Status
from shop_sm.queries import OrderQuery
from shop_sm.results import (
    AlreadyPaid,
    AmountTooLarge,
    BatchDone,
    DuplicateSku,
    InvalidField,
    MixedCurrencies,
    OrderAdvanced,
    OrderDiffers,
    OrderPlaced,
    OutOfStock,
    PaymentTried,
    PaymentUsed,
    ProductWithdrawn,
    RefundOwed,
    Refusal,
    TransitionRefused,
    TriedTooOften,
    UnknownCustomer,
    UnknownOrder,
    UnknownSku,
    WrongAmount,
)

from .shop_under_test import MONDAY_MS, ShopUnderTest, stocked_shop

TWO_TEAS = PlaceOrder("o-1", "ann", [Wanted("tea", 2), Wanted("pot", 1)])
PAID = PayOrder("o-1", 2_499, "USD", "payment-1")


def test_placing_an_order_reserves_stock_and_fixes_its_prices() -> None:
    """Placing an order reserves its stock and fixes its prices, which later catalogue changes do not affect."""
    shop = stocked_shop()
    assert shop.do(TWO_TEAS) == OrderPlaced("o-1", 2_499, "USD", 3, MONDAY_MS, MONDAY_MS + 1_800_000)
    shop.do(PutProduct("tea", "Tea", 999, "USD"))
    assert shop.stock("tea") == (8, 2, 0)
    assert shop.stock("pot") == (9, 1, 0)
    order = shop.ask(OrderQuery("o-1"))
    assert isinstance(order, OrderAnswer)
    assert [(line.sku, line.quantity, line.price_minor) for line in order.lines] == [("tea", 2, 250), ("pot", 1, 1_999)]
    assert order.total_minor == 2_499
    assert shop.violations() == []


@pytest.mark.parametrize(
    ("command", "refusal"),
    [
        (PlaceOrder("o-1", "bob", [Wanted("tea", 1)]), UnknownCustomer("bob")),
        (PlaceOrder("o-1", "ann", [Wanted("tea", 1), Wanted("cup", 1)]), UnknownSku("cup")),
        (PlaceOrder("o-1", "ann", [Wanted("tea", 1), Wanted("pot", 11)]), OutOfStock("pot", 11, 10)),
        (PlaceOrder("o-1", "ann", [Wanted("tea", 1), Wanted("tea", 1)]), DuplicateSku("tea")),
        (PlaceOrder("o-1", "ann", [Wanted("tea", 0)]), InvalidField("quantity", "must be 1 to 10000")),
        (PlaceOrder("o-1", "ann", [Wanted("tea", -1)]), InvalidField("quantity", "must be 1 to 10000")),
        (PlaceOrder("o-1", "ann", [Wanted("tea", 10_001)]), InvalidField("quantity", "must be 1 to 10000")),
        (PlaceOrder("o-1", "ann", [Wanted("tea", 2**64 - 1)]), InvalidField("quantity", "must be 1 to 10000")),
        (PlaceOrder("o-1", "ann", []), InvalidField("lines", "must be 1 to 100")),
        (PlaceOrder("o-1", "ann", [Wanted("tea", 1)] * 101), InvalidField("lines", "must be 1 to 100")),
        (PlaceOrder("o-1", "ann", [Wanted("tea", 1)], -1), InvalidField),
        (PlaceOrder("o-1", "ann", [Wanted("tea", 1)], 65_536), InvalidField),
        (PlaceOrder("o-1", "ann", [Wanted("tea", 1)], 0, 0), InvalidField),
        (PlaceOrder("o-1", "ann", [Wanted("tea", 1)], 0, 2**63), InvalidField),
        (PlaceOrder("", "ann", [Wanted("tea", 1)]), InvalidField),
        (PlaceOrder("o" * 65, "ann", [Wanted("tea", 1)]), InvalidField),
        (PlaceOrder("o-1", "a" * 100_000, [Wanted("tea", 1)]), UnknownCustomer("a" * 64)),
        (PlaceOrder("o-1", "ann", [Wanted("t" * 100_000, 1)]), UnknownSku("t" * 64)),
    ],
)
def test_a_refused_order_changes_nothing(command: PlaceOrder, refusal: Refusal | type[Refusal]) -> None:
    """An invalid order returns the matching refusal and leaves the store unchanged."""
    shop = stocked_shop()
    before = dict(shop.store.scan(b"", None))
    result = shop.do(command)
    assert isinstance(result, refusal) if isinstance(refusal, type) else result == refusal
    assert dict(shop.store.scan(b"", None)) == before


def test_withdrawn_products_and_mixed_currencies_cannot_be_ordered() -> None:
    """A withdrawn product takes no new orders, and an order has one currency."""
    shop = stocked_shop()
    shop.do(PutProduct("scone", "Scone", 300, "GBP"))
    shop.do(AdjustStock("scone", 5, "delivery-1"))
    shop.do(WithdrawProduct("pot"))
    assert shop.do(TWO_TEAS) == ProductWithdrawn("pot")
    mixed = PlaceOrder("o-2", "ann", [Wanted("tea", 1), Wanted("scone", 1)])
    assert shop.do(mixed) == MixedCurrencies("scone", "GBP", "USD")
    assert shop.stock("tea") == (10, 0, 0)


def test_a_repeated_order_returns_its_original_result_in_any_session() -> None:
    """A repeated order returns its original result, even a day later, in a new session and after a price change."""
    shop = stocked_shop()
    first = shop.do(TWO_TEAS)
    shop.do(PAID)
    shop.do(PutProduct("tea", "Tea", 999, "USD"))
    shop.now_ms += 86_400_000
    shop.session = shop.open_session()
    assert shop.do(TWO_TEAS) == first
    assert shop.stock("tea") == (8, 0, 2)
    assert shop.violations() == []


def test_an_order_id_with_other_content_is_refused() -> None:
    """Reusing an order id with different lines, customer or terms is refused."""
    shop = stocked_shop()
    shop.do(TWO_TEAS)
    for other in (
        PlaceOrder("o-1", "ann", [Wanted("tea", 2)]),
        PlaceOrder("o-1", "ann", [Wanted("tea", 2), Wanted("pot", 2)]),
        PlaceOrder("o-1", "bob", [Wanted("tea", 2), Wanted("pot", 1)]),
        PlaceOrder("o-1", "ann", [Wanted("tea", 2), Wanted("pot", 1)], 9_000),
        PlaceOrder("o-1", "ann", [Wanted("tea", 2), Wanted("pot", 1)], 0, 60_000),
    ):
        assert shop.do(other) == OrderDiffers("o-1")
    assert shop.stock("tea") == (8, 2, 0)


def test_two_equal_orders_with_different_ids_are_two_orders() -> None:
    """Orders are deduplicated by id only, never by content."""
    shop = stocked_shop()
    for order in ("o-1", "o-2"):
        assert isinstance(shop.do(PlaceOrder(order, "ann", [Wanted("tea", 2)])), OrderPlaced)
    assert shop.stock("tea") == (6, 4, 0)


def test_paying_takes_exactly_the_total_once() -> None:
    """A payment must match the order's total. A retry returns the original result, and a second payment is refused."""
    shop = stocked_shop()
    shop.do(TWO_TEAS)
    assert shop.do(PayOrder("o-9", 2_499, "USD", "payment-1")) == UnknownOrder("o-9")
    for amount, currency in ((2_498, "USD"), (2_500, "USD"), (-2_499, "USD"), (2_499, "EUR"), (2**64 - 1, "USD")):
        assert shop.do(PayOrder("o-1", amount, currency, "payment-1")) == WrongAmount("o-1", 2_499, "USD")
    assert shop.do(PAID) == OrderAdvanced("o-1", Status.PAID, MONDAY_MS)
    shop.now_ms += 1_000
    assert shop.do(PAID) == OrderAdvanced("o-1", Status.PAID, MONDAY_MS)
    assert shop.do(PayOrder("o-1", 2_499, "USD", "payment-2")) == AlreadyPaid("o-1", "payment-1")
    assert shop.stock("tea") == (8, 0, 2)
    assert shop.totals().currencies[0].revenue_minor == 2_499
    assert shop.violations() == []


TO: dict[Status, list[SingleCommand]] = {
    Status.PLACED: [],
    Status.PAID: [PAID],
    Status.SHIPPED: [PAID, ShipOrder("o-1")],
    Status.DELIVERED: [PAID, ShipOrder("o-1"), DeliverOrder("o-1")],
    Status.CANCELLED: [CancelOrder("o-1")],
    Status.REFUND_DUE: [PAID, CancelOrder("o-1")],
    Status.REFUNDED: [PAID, CancelOrder("o-1"), RefundOrder("o-1")],
}
STEPS: dict[Action, SingleCommand] = {
    Action.SHIP: ShipOrder("o-1"),
    Action.DELIVER: DeliverOrder("o-1"),
    Action.CANCEL: CancelOrder("o-1"),
    Action.REFUND: RefundOrder("o-1"),
}
ALLOWED = {
    (Status.PLACED, Action.CANCEL): Status.CANCELLED,
    (Status.PAID, Action.SHIP): Status.SHIPPED,
    (Status.PAID, Action.CANCEL): Status.REFUND_DUE,
    (Status.SHIPPED, Action.DELIVER): Status.DELIVERED,
    (Status.REFUND_DUE, Action.REFUND): Status.REFUNDED,
}
STOCK = {
    Status.PLACED: (8, 2, 0),
    Status.PAID: (8, 0, 2),
    Status.SHIPPED: (8, 0, 2),
    Status.DELIVERED: (8, 0, 2),
    Status.CANCELLED: (10, 0, 0),
    Status.REFUND_DUE: (10, 0, 0),
    Status.REFUNDED: (10, 0, 0),
}


def order_at(status: Status) -> ShopUnderTest:
    shop = stocked_shop()
    for command in (TWO_TEAS, *TO[status]):
        assert not isinstance(shop.do(command), Refusal)
    return shop


@pytest.mark.parametrize("action", list(STEPS))
@pytest.mark.parametrize("status", list(TO))
def test_an_order_allows_exactly_the_listed_status_transitions(status: Status, action: Action) -> None:
    """An order allows exactly the transitions in ``ALLOWED``, and each one updates the stock, revenue and counts."""
    shop = order_at(status)
    result = shop.do(STEPS[action])
    after = ALLOWED.get((status, action))
    if after is None:
        assert result == TransitionRefused("o-1", status, action)
        after = status
    else:
        assert result == OrderAdvanced("o-1", after, MONDAY_MS)
    assert shop.stock("tea") == STOCK[after]
    row = shop.totals().currencies[0]
    assert row.revenue_minor == (2_499 if STOCK[after][2] else 0)
    assert row.refund_due_minor == (2_499 if after is Status.REFUND_DUE else 0)
    assert row.by_status[after] == row.orders == 1
    assert shop.violations() == []


@pytest.mark.parametrize("status", [Status.REFUND_DUE, Status.REFUNDED])
def test_a_cancelled_or_refunded_paid_order_refuses_a_second_payment(status: Status) -> None:
    """An order that was paid and then cancelled or refunded refuses a second payment."""
    shop = order_at(status)
    assert shop.do(PayOrder("o-1", 2_499, "USD", "payment-2")) == AlreadyPaid("o-1", "payment-1")
    assert shop.stock("tea") == (10, 0, 0)


def test_a_second_payment_changes_nothing_and_the_refusal_advises_a_refund() -> None:
    """A second payment changes no record, and the refusal tells the caller to refund it.

    Its reference can still pay another order.
    """
    shop = order_at(Status.PAID)
    before = list(shop.store.scan(b"", None))
    refused = shop.do(PayOrder("o-1", 2_499, "USD", "payment-2"))
    assert list(shop.store.scan(b"", None)) == before
    assert "payment-1" in str(refused)
    assert "is not recorded, so refund it" in str(refused)
    shop.do(PlaceOrder("o-2", "ann", TWO_TEAS.lines))
    assert isinstance(shop.do(PayOrder("o-2", 2_499, "USD", "payment-2")), OrderAdvanced)
    assert shop.violations() == []


def test_a_payment_for_a_cancelled_order_is_recorded_as_a_refund_due() -> None:
    """A payment for a cancelled order is recorded once, as a refund due rather than revenue, and can be refunded."""
    shop = order_at(Status.CANCELLED)
    for _time in range(2):
        shop.now_ms += 1_000
        assert shop.do(PAID) == RefundOwed("o-1", "payment-1")
    row = shop.totals().currencies[0]
    assert (row.revenue_minor, row.refund_due_minor, row.by_status[Status.REFUND_DUE]) == (0, 2_499, 1)
    order = shop.ask(OrderQuery("o-1"))
    assert isinstance(order, OrderAnswer)
    assert (order.closed_ms, order.paid_ms, order.payment) == (MONDAY_MS, 0, "payment-1")
    assert shop.stock("tea") == (10, 0, 0)
    assert shop.do(RefundOrder("o-1")) == OrderAdvanced("o-1", Status.REFUNDED, shop.now_ms)
    assert shop.violations() == []


def test_an_order_records_each_payment_attempt_once_up_to_a_limit() -> None:
    """An order records each payment attempt once, up to a limit.

    A closed order refuses new attempts, because nothing would check them any more.
    """
    shop = stocked_shop()
    placed = shop.do(PlaceOrder("o-1", "ann", [Wanted("tea", 1)]))
    for number in [*range(PAYMENTS_TRIED_MAX), 0]:
        assert shop.do(TryPayment("o-1", f"p-{number}")) == PaymentTried("o-1", f"p-{number}")
    assert shop.do(TryPayment("o-1", "more")) == TriedTooOften("o-1", PAYMENTS_TRIED_MAX)
    assert shop.do(PlaceOrder("o-1", "ann", [Wanted("tea", 1)])) == placed
    shop.do(CancelOrder("o-1"))
    assert shop.do(TryPayment("o-1", "late")) == TransitionRefused("o-1", Status.CANCELLED, Action.PAY)
    assert shop.do(TryPayment("o-1", "p-0")) == PaymentTried("o-1", "p-0")
    order = shop.ask(OrderQuery("o-1"))
    assert isinstance(order, OrderAnswer)
    assert order.tried == [f"p-{number}" for number in range(PAYMENTS_TRIED_MAX)]
    assert shop.violations() == []


def test_a_payment_reference_pays_only_one_order() -> None:
    """A payment reference pays only one order, even after that order is cancelled or refunded.

    The reference of a refused payment stays available.
    """
    shop = order_at(Status.PAID)
    shop.do(PlaceOrder("o-2", "ann", [Wanted("tea", 2)]))
    assert shop.do(PayOrder("o-2", 1, "USD", "payment-2")) == WrongAmount("o-2", 500, "USD")
    for step in (None, CancelOrder("o-1"), RefundOrder("o-1")):
        if step is not None:
            shop.do(step)
        assert shop.do(PayOrder("o-2", 500, "USD", "payment-1")) == PaymentUsed("payment-1", "o-1")
    assert isinstance(shop.do(PayOrder("o-2", 500, "USD", "payment-2")), OrderAdvanced)
    assert shop.violations() == []


def test_commands_for_an_unknown_order_are_refused() -> None:
    """A command for an unknown order returns ``UnknownOrder``, with an over-long id truncated to 64 characters."""
    shop = stocked_shop()
    assert shop.do(ShipOrder("o-1")) == UnknownOrder("o-1")
    assert shop.do(CancelOrder("o" * 100_000)) == UnknownOrder("o" * 64)


def test_a_batch_runs_in_order_and_each_command_stands_alone() -> None:
    """Each command in a batch sees the effects of earlier ones, and a refusal does not affect the others."""
    shop = stocked_shop()
    result = shop.do(Batch([TWO_TEAS, ShipOrder("o-1"), PAID, ShipOrder("o-1")]))
    assert isinstance(result, BatchDone)
    assert [type(one) for one in result.results] == [OrderPlaced, TransitionRefused, OrderAdvanced, OrderAdvanced]
    assert isinstance(shop.do(Batch([])), InvalidField)
    assert isinstance(shop.do(Batch([ShipOrder("o-1")] * 257)), InvalidField)
    assert shop.violations() == []


def test_exceeding_the_daily_money_limit_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    """An order or payment that would exceed the daily money limit is refused with ``AmountTooLarge``."""
    monkeypatch.setattr("shop_sm.handlers.orders.DAY_MINOR_MAX", 5_000)
    shop = stocked_shop()
    assert isinstance(shop.do(PlaceOrder("o-0", "ann", [Wanted("pot", 3)])), AmountTooLarge)
    for order in ("o-1", "o-2", "o-3"):
        shop.do(PlaceOrder(order, "ann", [Wanted("pot", 1)]))
    results = [shop.do(PayOrder(order, 1_999, "USD", f"for-{order}")) for order in ("o-1", "o-2", "o-3")]
    assert [type(result) for result in results] == [OrderAdvanced, OrderAdvanced, AmountTooLarge]
    shop.do(CancelOrder("o-1"))
    assert isinstance(shop.do(PayOrder("o-3", 1_999, "USD", "for-o-3")), AmountTooLarge)
    shop.do(RefundOrder("o-1"))
    assert isinstance(shop.do(PayOrder("o-3", 1_999, "USD", "for-o-3")), OrderAdvanced)
    assert shop.violations() == []
