"""The commands behind the web shop: accounts, carts, checkout at the displayed price, idempotency keys and events."""

import pytest

from shop_sm import results as r
from shop_sm.answers import AdjustmentsPage, CartAnswer, EventsPage, LoginAnswer, OrderAnswer
from shop_sm.commands import (
    AdjustStock,
    CancelLines,
    CancelOrder,
    ChangeLogin,
    CheckOut,
    DeliverOrder,
    FillCart,
    Once,
    OpenFeed,
    PayOrder,
    PutProduct,
    RefundLines,
    ReturnLines,
    SetCart,
    SetTerms,
    ShipOrder,
    SignUp,
    Wanted,
)
from shop_sm.limits import REPLY_KEPT_MS
from shop_sm.model.pricing import tax_minor
from shop_sm.queries import AdjustmentsQuery, CartQuery, EventsQuery, LoginQuery, OrderQuery

from .shop_under_test import ShopUnderTest, stocked_shop

HASH = "$argon2id$v=19$m=8,t=1,p=1$c2FsdA$aGFzaA"
REQUEST = bytes(16)


def taxed_shop() -> ShopUnderTest:
    """Return a stocked shop that adds 19 % tax and charges 4.99 for shipping on orders below 50.00."""
    shop = stocked_shop()
    shop.do(SetTerms("USD", 190_000, 499, 5_000))
    return shop


@pytest.mark.parametrize(("amount", "tax"), [(0, 0), (2, 0), (4, 1), (6, 2), (10, 2), (50, 12), (1_000_001, 250_000)])
def test_tax_rounds_half_to_even(amount: int, tax: int) -> None:
    """Tax rounds half to even. At 25 %, the tax on 2 is 0.5 and rounds to 0; the tax on 6 is 1.5 and rounds to 2."""
    assert tax_minor(amount, 250_000) == tax


def test_checkout_accepts_only_the_total_that_the_cart_shows() -> None:
    """A cart shows its total with per-line tax and shipping. Checkout accepts only that total and empties the cart."""
    shop = taxed_shop()
    shop.do(SetCart("ann", "tea", 3))
    shop.do(SetCart("ann", "pot", 1))
    cart = shop.ask(CartQuery("ann"))
    assert isinstance(cart, CartAnswer)
    assert (cart.goods_minor, cart.shipping_minor, cart.tax_minor) == (2_749, 499, 142 + 380 + 95)
    lines = [Wanted("tea", 3), Wanted("pot", 1)]
    dearer = CheckOut("o-1", "ann", lines, cart.total_minor - 1, cart.revision)
    assert shop.do(dearer) == r.PriceChanged("o-1", cart.total_minor, "USD")
    for currency in ("EUR", "XXX"):
        elsewhere = CheckOut("o-1", "ann", lines, cart.total_minor, cart.revision, currency=currency)
        assert shop.do(elsewhere) == r.PriceChanged("o-1", cart.total_minor, "USD")
    placed = shop.do(CheckOut("o-1", "ann", lines, cart.total_minor, cart.revision, currency="USD"))
    assert isinstance(placed, r.OrderPlaced)
    assert placed.total_minor == cart.total_minor
    assert shop.do(CheckOut("o-1", "ann", lines, cart.total_minor, cart.revision)) == placed
    assert shop.do(CheckOut("o-1", "ann", lines, cart.total_minor, ship_to="Rome")) == r.OrderDiffers("o-1")
    assert shop.do(CheckOut("o-1", "ann", lines, cart.total_minor, currency="EUR")) == r.OrderDiffers("o-1")
    second_tab = CheckOut("o-2", "ann", lines, cart.total_minor, cart.revision, is_whole_cart=True)
    assert shop.do(second_tab) == r.CartDiffers("ann", cart.revision + 1)
    empty = shop.ask(CartQuery("ann"))
    assert isinstance(empty, CartAnswer)
    assert empty.lines == []
    assert shop.stock("tea") == (7, 3, 0)
    assert shop.violations() == []


def test_checkout_with_a_stale_cart_revision_leaves_the_cart_unchanged() -> None:
    """Checkout with an outdated cart revision places the order and leaves the cart unchanged."""
    shop = taxed_shop()
    shown = shop.do(SetCart("ann", "tea", 1))
    assert isinstance(shown, r.CartChanged)
    shop.do(SetCart("ann", "pot", 1))
    assert isinstance(shop.do(CheckOut("o-1", "ann", [Wanted("tea", 1)], -1, shown.revision)), r.OrderPlaced)
    cart = shop.ask(CartQuery("ann"))
    assert isinstance(cart, CartAnswer)
    assert len(cart.lines) == 2


def test_fill_cart_is_atomic_and_refuses_a_stale_revision() -> None:
    """``FillCart`` is atomic, and is refused if a checkout has changed the cart's revision in the meantime."""
    shop = taxed_shop()
    lines = [Wanted("tea", 1), Wanted("pot", 1)]
    shown = shop.do(FillCart("ann", lines, 0))
    assert shown == shop.do(FillCart("ann", lines, 0)) == r.CartChanged(1)
    assert isinstance(shop.do(CheckOut("o-1", "ann", lines, -1, 1, is_whole_cart=True)), r.OrderPlaced)
    for form in (lines, [Wanted("tea", 0), Wanted("pot", 2)]):
        assert shop.do(FillCart("ann", form, 1)) == r.CartDiffers("ann", 2)
    assert shop.do(FillCart("ann", [*lines, Wanted("cup", 1)], 2)) == r.UnknownSku("cup")
    cart = shop.ask(CartQuery("ann"))
    assert isinstance(cart, CartAnswer)
    assert (cart.revision, cart.lines) == (2, [])


@pytest.mark.parametrize("cancelled", [(1,), (4,), (1, 3), (1, 1, 1, 1)])
def test_a_partial_cancellation_below_the_threshold_adds_shipping(cancelled: tuple[int, ...]) -> None:
    """A partial cancellation that drops an order below the free shipping threshold adds the shipping charge.

    The remainder costs the same as a new order for those units, and no cancellation raises the total.
    """
    shop = taxed_shop()
    alone = shop.do(CheckOut("o-1", "ann", [Wanted("pot", 5 - sum(cancelled))], keeps_terms=True))
    placed = shop.do(CheckOut("o-2", "ann", [Wanted("pot", 5)], keeps_terms=True))
    assert isinstance(alone, r.OrderPlaced)
    assert isinstance(placed, r.OrderPlaced)
    assert placed.total_minor == 11_894
    totals = [placed.total_minor]
    for number, units in enumerate(cancelled):
        part = shop.do(CancelLines("o-2", f"part-{number}", [Wanted("pot", units)]))
        assert isinstance(part, r.LinesCancelled)
        totals.append(part.total_minor)
    assert totals == sorted(totals, reverse=True)
    assert totals[-1] == alone.total_minor
    assert shop.violations() == []


def test_added_shipping_is_capped_at_the_price_of_the_cancelled_goods() -> None:
    """The shipping charge added by a partial cancellation is capped at the price of the cancelled goods.

    An order placed without ``keeps_terms`` keeps its free shipping.
    """
    shop = taxed_shop()
    shop.do(PutProduct("spoon", "Spoon", 100, "USD"))
    shop.do(AdjustStock("spoon", 5, "x"))
    shop.do(SetTerms("USD", 190_000, 499, 4_098))
    placed = shop.do(CheckOut("o-1", "ann", [Wanted("pot", 2), Wanted("spoon", 1)], keeps_terms=True))
    assert isinstance(placed, r.OrderPlaced)
    part = shop.do(CancelLines("o-1", "part", [Wanted("spoon", 1)]))
    assert isinstance(part, r.LinesCancelled)
    assert (part.total_minor, part.value_minor) == (placed.total_minor, 0)
    old = shop.do(CheckOut("o-2", "ann", [Wanted("pot", 2), Wanted("spoon", 1)]))
    assert isinstance(old, r.OrderPlaced)
    part = shop.do(CancelLines("o-2", "part", [Wanted("spoon", 1)]))
    assert isinstance(part, r.LinesCancelled)
    assert part.value_minor == 119
    assert shop.violations() == []


def test_a_repeated_partial_cancellation_restocks_and_owes_a_refund_once() -> None:
    """A repeated partial cancellation restocks the goods and owes the refund only once.

    The rest of the order can still be cancelled.
    """
    shop = taxed_shop()
    placed = shop.do(CheckOut("o-1", "ann", [Wanted("tea", 4), Wanted("pot", 1)]))
    assert isinstance(placed, r.OrderPlaced)
    shop.do(PayOrder("o-1", placed.total_minor, "USD", "pay-1"))
    part = CancelLines("o-1", "part-1", [Wanted("tea", 3)])
    first = shop.do(part)
    assert first == shop.do(part)
    assert isinstance(first, r.LinesCancelled)
    assert (first.value_minor, first.is_owed) == (1_190 - 298, True)
    assert shop.stock("tea") == (9, 0, 1)
    assert isinstance(shop.do(PayOrder("o-1", placed.total_minor, "USD", "pay-1")), r.OrderAdvanced)
    shop.do(CancelOrder("o-1"))
    assert shop.stock("tea") == (10, 0, 0)
    assert shop.totals().currencies[0].refund_due_minor == placed.total_minor
    order = shop.ask(OrderQuery("o-1"))
    assert isinstance(order, OrderAnswer)
    assert [one.units for one in order.cancellations] == [[3, 0]]
    assert shop.violations() == []


def test_a_return_restocks_and_owes_a_refund_once() -> None:
    """A return restocks the goods and owes the refund only once, and may cover all remaining units.

    An order accepts returns only after shipping, and partial cancellations only before.
    """
    shop = taxed_shop()
    placed = shop.do(CheckOut("o-1", "ann", [Wanted("tea", 4), Wanted("pot", 1)]))
    assert isinstance(placed, r.OrderPlaced)
    shop.do(PayOrder("o-1", placed.total_minor, "USD", "pay-1"))
    some, rest = ReturnLines("o-1", "back-1", [Wanted("tea", 3)]), [Wanted("tea", 1), Wanted("pot", 1)]
    assert isinstance(shop.do(some), r.TransitionRefused)
    shop.do(ShipOrder("o-1"))
    assert isinstance(shop.do(CancelLines("o-1", "part-1", [Wanted("tea", 3)])), r.TransitionRefused)
    first = shop.do(some)
    assert first == shop.do(some)
    assert isinstance(first, r.LinesCancelled)
    assert (first.value_minor, first.is_owed) == (1_190 - 298, True)
    assert shop.stock("tea") == (9, 0, 1)
    shop.do(DeliverOrder("o-1"))
    last = shop.do(ReturnLines("o-1", "back-2", rest))
    assert isinstance(last, r.LinesCancelled)
    assert shop.stock("tea") == (10, 0, 0)
    assert shop.totals().currencies[0].refund_due_minor == first.value_minor + last.value_minor
    shop.do(RefundLines("o-1", "back-2"))
    assert shop.totals().currencies[0].refund_due_minor == first.value_minor
    assert shop.violations() == []


def test_a_return_and_a_cancellation_cannot_share_a_reference() -> None:
    """A return that reuses a cancellation's reference is refused rather than treated as a retry, and vice versa."""
    shop = taxed_shop()
    placed = shop.do(CheckOut("o-1", "ann", [Wanted("tea", 4)]))
    assert isinstance(placed, r.OrderPlaced)
    shop.do(PayOrder("o-1", placed.total_minor, "USD", "pay-1"))
    cancel, back = (kind("o-1", "1", [Wanted("tea", 1)], tells_kinds=True) for kind in (CancelLines, ReturnLines))
    first = shop.do(cancel)
    assert isinstance(first, r.LinesCancelled)
    shop.now_ms += 1_000
    shop.do(ShipOrder("o-1"))
    shop.now_ms += 1_000
    assert shop.do(cancel) == first
    assert isinstance(shop.do(back), r.CancellationDiffers)
    shop.do(ReturnLines("o-1", "2", back.lines))
    assert isinstance(shop.do(CancelLines("o-1", "2", back.lines, tells_kinds=True)), r.CancellationDiffers)
    assert shop.stock("tea") == (8, 0, 2)


def test_an_idempotency_key_caches_its_result_for_a_day() -> None:
    """An idempotency key caches its result for a day, even if the result is a refusal.

    A different request with the same key is refused. Keys are scoped by customer, and expired keys are deleted.
    """
    shop = taxed_shop()
    too_much = Once("ann", "key-1", REQUEST, CheckOut("o-1", "ann", [Wanted("tea", 11)]))
    refused = shop.do(too_much)
    assert isinstance(refused, r.OutOfStock)
    shop.do(AdjustStock("tea", 5, "delivery-2"))
    assert shop.do(too_much) == refused
    assert shop.do(Once("ann", "key-1", b"x" * 16, too_much.command)) == r.KeyReused("key-1")
    assert isinstance(shop.do(Once("eve", "key-1", REQUEST, too_much.command)), r.OrderPlaced)
    shop.now_ms += REPLY_KEPT_MS
    shop.session = shop.open_session()
    shop.do(Once("ann", "key-2", REQUEST, SetCart("ann", "tea", 1)))
    assert not [key for key, _ in shop.store.scan(b"i", None) if key.startswith(b"i") and b"key-1" in key]
    assert shop.violations() == []


def test_accounts_store_a_password_hash_and_can_revoke_sessions() -> None:
    """Account names are unique, a repeated sign-up changes nothing, and a plaintext password is refused.

    ``ChangeLogin`` increments the counter that revokes existing sessions.
    """
    shop = stocked_shop()
    assert shop.do(SignUp("c-1", "Eve", HASH)) == r.CustomerRegistered("c-1")
    assert shop.do(SignUp("c-2", "Eve", HASH)) == r.NameTaken("Eve")
    shop.do(SignUp("c-1", "Eve", HASH + "x", is_merchant=True))
    assert shop.ask(LoginQuery(name="Eve")) == LoginAnswer("c-1", "Eve", HASH, False, 1)
    shop.do(ChangeLogin("c-1"))
    assert shop.ask(LoginQuery("c-1")) == LoginAnswer("c-1", "Eve", HASH, False, 2)
    assert isinstance(shop.do(SignUp("c-3", "Bob", "secret")), r.InvalidField)


def test_numbered_events_are_recorded_after_open_feed(monkeypatch: pytest.MonkeyPatch) -> None:
    """After ``OpenFeed``, each change records a numbered event with its kind and subject. Old events are deleted."""
    shop = stocked_shop()
    shop.do(OpenFeed())
    shop.do(CheckOut("o-1", "ann", [Wanted("tea", 1)]))
    shop.do(CancelOrder("o-1"))
    shop.do(AdjustStock("tea", -1, "broken-1", "fell off the shelf"))
    page = shop.ask(EventsQuery())
    assert isinstance(page, EventsPage)
    told = [(one.number, one.kind, one.subject) for one in page.events]
    assert told == [(1, "order.placed", "o-1"), (2, "order.cancelled", "o-1"), (3, "stock.adjusted", "tea")]
    assert (page.first, page.next_event) == (1, 4)
    monkeypatch.setattr("shop_sm.model.context.EVENTS_KEPT", 2)
    shop.do(AdjustStock("tea", 1, "found-1"))
    page = shop.ask(EventsQuery())
    assert isinstance(page, EventsPage)
    assert [one.number for one in page.events] == [1, 3, 4]
    ledger = shop.ask(AdjustmentsQuery("tea"))
    assert isinstance(ledger, AdjustmentsPage)
    assert next((one.reference, one.reason) for one in ledger.adjustments) == ("broken-1", "fell off the shelf")
