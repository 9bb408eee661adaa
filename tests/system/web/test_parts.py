"""Partial cancellations, returns and payment failures: the pages and the refunds match the order to the cent."""

from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing

from replog.errors import OutcomeUnknown, Unavailable
from shop_sm.answers import CustomerAnswer
from shop_sm.commands import (
    AdjustStock,
    CancelOrder,
    ExpireOrders,
    OpenFeed,
    PayOrder,
    PlaceOrder,
    PutProduct,
    RefundLines,
    RegisterCustomer,
    SetTerms,
    Wanted,
)
from shop_sm.queries import CustomerQuery
from shop_sm.web.services.payments import FIRST_ATTEMPT, reference_of
from tests.unit.shop_sm.memory_log import Receipt

from .asgi_clients import FakeBrowser, ShopSite, open_site

CARD = {"card": "4242424242424242"}
TWO_THINGS = {"lines": [{"sku": "sencha", "quantity": 2}, {"sku": "kyusu", "quantity": 1}], "ship_to": "Totnes"}


class Bank:
    """A fake payment provider that performs each operation once per reference, and does not interpret references."""

    def __init__(self) -> None:
        self.aside: dict[str, int] = {}
        self.taken: dict[str, int] = {}
        self.gone_back: dict[str, dict[str, int]] = {}
        self.asked: set[str] = set()

    async def authorise(self, reference: str, amount_minor: int, currency: str, card: str) -> str:
        assert amount_minor > 0, "nothing can't be set aside"
        self.aside.setdefault(reference, amount_minor)
        return ""

    async def capture(self, reference: str) -> None:
        self.asked.add(reference)
        assert reference in self.aside, "nobody paid that here"
        self.taken.setdefault(reference, self.aside[reference])

    async def release(self, reference: str) -> None:
        self.asked.add(reference)
        self.aside[reference] = 0
        parts = self.gone_back.setdefault(reference, {})
        parts.setdefault("the rest", self.taken.get(reference, 0) - sum(parts.values()))

    async def refund(self, reference: str, part: str, amount_minor: int) -> None:
        assert reference in self.taken, "what was not taken can't go back"
        self.gone_back.setdefault(reference, {}).setdefault(part, amount_minor)

    @property
    def kept(self) -> int:
        """Return the amount that the shop has captured and not refunded."""
        return sum(self.taken.values()) - sum(sum(parts.values()) for parts in self.gone_back.values())


BANK_ERRORS = [TimeoutError(), ConnectionResetError("gone"), ValueError("its answer is no JSON")]


def failing(error: Exception) -> Callable[..., Awaitable[Any]]:
    """Return a fake provider method that raises ``error``."""

    async def fail(*args: object) -> None:
        raise error

    return fail


async def settle(site: ShopSite) -> None:
    """Run the feed follower for three seconds, so that it settles all pending payments."""
    with trio.move_on_after(3):
        await site.feed.follow()


async def paid_order(visit: FakeBrowser) -> str:
    """Place and pay an order for two teas and a pot, and return its API URL."""
    where = (await visit.send("POST", "/api/orders", json=TWO_THINGS)).location
    assert (await visit.send("POST", f"{where}/payment", json=CARD)).status == 200
    return where


async def cancel(visit: FakeBrowser, where: str, **lines: int) -> None:
    """Cancel the given lines of an order, or the whole order if no lines are given."""
    wanted = [{"sku": sku, "quantity": quantity} for sku, quantity in lines.items()]
    part = {"lines": wanted, "reference": "-".join(lines)} if lines else {}
    assert (await visit.send("POST", f"{where}/cancellation", json=part)).status == 200


async def test_remaining_quantities_are_shown_after_a_partial_cancellation(site: ShopSite) -> None:
    """The merchant's dashboard, the order page and the API all show the remaining quantity of each line."""
    ann, merchant = await site.customer(), await site.merchant()
    where = await paid_order(ann)
    await cancel(ann, where, sencha=1, kyusu=1)
    desk = (await merchant.get("/desk")).words
    assert "1 x Sencha" in desk
    assert "x Side-handled teapot" not in desk
    page = (await ann.get(where.removeprefix("/api"))).words
    assert "1 x €12.80 (2 ordered) SKU sencha €12.80" in page
    assert "0 x €58.00 (1 ordered) SKU kyusu €0.00" in page
    lines = (await ann.get(where)).json["lines"]
    assert [(line["quantity"], line["cancelled"]) for line in lines] == [(2, 1), (1, 1)]


async def test_cancelling_a_part_and_then_the_rest_refunds_the_amount_paid(
    tmp_path: Path, autojump_clock: trio.testing.MockClock
) -> None:
    """Cancelling a part and then the rest, before the part is refunded, refunds exactly the amount paid."""
    bank = Bank()
    site = await open_site(tmp_path, provider=bank)
    site.log.shop.do(OpenFeed())
    ann = await site.customer()
    where = await paid_order(ann)
    await cancel(ann, where, kyusu=1)
    await cancel(ann, where)
    await settle(site)
    assert bank.kept == 0
    assert (await ann.get(where)).json["status"] == "refunded"
    assert site.log.shop.totals().currencies[0].refund_due_minor == 0


async def test_a_manually_refunded_amount_is_not_refunded_again(
    tmp_path: Path, autojump_clock: trio.testing.MockClock
) -> None:
    """If the merchant refunded a part manually, cancelling the order refunds only the remainder to the card."""
    bank = Bank()
    site = await open_site(tmp_path, provider=bank)
    site.log.shop.do(OpenFeed())
    ann = await site.customer()
    where = await paid_order(ann)
    await cancel(ann, where, kyusu=1)
    site.log.shop.do(RefundLines(where.rpartition("/")[2], "kyusu"))
    by_hand = sum(bank.taken.values()) - (await ann.get(where)).json["total_minor"]
    await cancel(ann, where)
    await settle(site)
    assert bank.kept == by_hand > 0
    assert (await ann.get(where)).json["status"] == "refunded"


async def test_a_partial_cancellation_fails_concurrent_payments(tmp_path: Path) -> None:
    """A partial cancellation during two concurrent payments makes both fail. A retry pays the reduced total."""
    bank = Bank()
    site = await open_site(tmp_path, provider=bank)
    ann, authorise = await site.customer(), bank.authorise
    where = (await ann.send("POST", "/api/orders", json=TWO_THINGS)).location
    statuses: list[int] = []

    async def cancelling(reference: str, amount_minor: int, currency: str, card: str) -> str:
        why_not = await authorise(reference, amount_minor, currency, card)
        await cancel(ann, where, kyusu=1)
        return why_not

    async def click() -> None:
        statuses.append((await ann.send("POST", f"{where}/payment", json=CARD)).status)

    bank.authorise = cancelling  # type: ignore[method-assign] - she cancels behind it
    async with trio.open_nursery() as nursery:
        nursery.start_soon(click)
        nursery.start_soon(click)
    await click()
    assert statuses == [409, 409, 200]
    assert bank.kept == (await ann.get(where)).json["total_minor"] == 3_046 + 583


async def test_the_refund_of_a_bank_transfer_stays_due_after_cancellation(
    tmp_path: Path, autojump_clock: trio.testing.MockClock
) -> None:
    """The provider does not refund a cancelled order that was paid by bank transfer, so the refund stays due."""
    bank = Bank()
    site = await open_site(tmp_path, provider=bank)
    shop = site.log.shop
    shop.do(OpenFeed())
    ann = await site.customer()
    known = shop.ask(CustomerQuery(name="Ann"))
    assert isinstance(known, CustomerAnswer)
    shop.do(PlaceOrder("o-1", known.customer, [Wanted("sencha", 1)]))
    shop.do(PayOrder("o-1", 1_280, "EUR", "transfer-77"))
    shop.do(CancelOrder("o-1"))
    await settle(site)
    assert (await ann.get("/api/orders/o-1")).json["status"] == "refund_due"
    assert bank.kept == 0


@pytest.mark.parametrize("are_events_forgotten", [False, True])
async def test_a_card_authorisation_is_released_after_payment_by_bank_transfer(
    tmp_path: Path, autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch, are_events_forgotten: bool
) -> None:
    """An unrecorded card authorisation is released when the order is paid by bank transfer instead."""
    bank = Bank()
    site = await open_site(tmp_path, provider=bank)
    shop = site.log.shop
    ann = await site.customer()
    where = (await ann.send("POST", "/api/orders", json=TWO_THINGS)).location
    name, total_minor = where.rpartition("/")[2], (await ann.get(where)).json["total_minor"]
    reference = reference_of(name, FIRST_ATTEMPT, total_minor)
    await bank.authorise(reference, total_minor, "EUR", "")
    shop.do(OpenFeed())
    shop.do(PayOrder(name, total_minor, "EUR", "transfer-77"))
    if are_events_forgotten:
        for module in ("model.context", "handlers.queries"):
            monkeypatch.setattr(f"shop_sm.{module}.EVENTS_KEPT", 1)
        shop.do(RegisterCustomer("bob", "Bob"))
    await settle(site)
    assert bank.aside == {reference: 0}
    assert bank.kept == 0


async def test_an_order_with_a_64_character_id_can_be_paid(site: ShopSite) -> None:
    """An order with a 64-character id can be paid, although the id leaves no room for an attempt in the reference."""
    ann = await site.customer()
    known = site.log.shop.ask(CustomerQuery(name="Ann"))
    assert isinstance(known, CustomerAnswer)
    for name in ("o" * 64, "o" * 63 + "p"):
        site.log.shop.do(PlaceOrder(name, known.customer, [Wanted("sencha", 1)]))
        paid = await ann.send("POST", f"/api/orders/{name}/payment", json=CARD | {"attempt": "a" * 16})
        assert paid.json["status"] == "paid"


async def test_a_zero_amount_needs_no_provider_call(tmp_path: Path, autojump_clock: trio.testing.MockClock) -> None:
    """A free order or a free cancelled line needs no provider call, because a provider cannot authorise zero."""
    site = await open_site(tmp_path, provider=Bank())
    shop = site.log.shop
    for command in (
        OpenFeed(),
        SetTerms("EUR", 0),
        PutProduct("gift", "A sample", 0, "EUR"),
        AdjustStock("gift", 9, "x"),
    ):
        shop.do(command)
    ann = await site.customer()
    where = (
        await ann.send("POST", "/api/orders", json={"lines": [{"sku": "gift", "quantity": 1}], "ship_to": "Totnes"})
    ).location
    page = where.removeprefix("/api")
    form = (await ann.get(page)).fields(f"{page}/pay")
    assert "card" not in form
    assert (await ann.post(f"{page}/pay", **form)).location == page
    assert (await ann.get(where)).json["status"] == "paid"
    await cancel(ann, where)
    both = {"lines": [{"sku": "gift", "quantity": 2}, {"sku": "sencha", "quantity": 1}]}
    there = (await ann.send("POST", "/api/orders", json=both)).location
    assert (await ann.send("POST", f"{there}/payment", json=CARD)).json["status"] == "paid"
    await cancel(ann, there, gift=1)
    await settle(site)
    assert "Order cancelled You have not been charged" in (await ann.get(page)).words
    assert (await ann.get(where)).json["status"] == "refunded"
    assert shop.totals().currencies[0].revenue_minor == 1_280
    assert (await ann.get(there)).json["status"] == "paid"


@pytest.mark.slow
async def test_a_return_submitted_twice_restocks_the_item_once(site: ShopSite) -> None:
    """The merchant records a return on the order page. Submitting the form twice restocks the item once."""
    ann, merchant = await site.customer(), await site.merchant()
    where = (await ann.send("POST", "/api/orders", json=TWO_THINGS)).location
    await ann.send("POST", f"{where}/payment", json=CARD)
    page = where.removeprefix("/api")
    assert (await merchant.send("POST", f"{where}/return", json=TWO_THINGS["lines"])).status >= 400
    await merchant.send("POST", f"{where}/shipment")
    before = site.log.shop.stock("sencha")
    assert "returned" not in (await ann.get(page)).words
    form = (await merchant.get(page)).fields(f"/desk{page}/return")
    for units, told in (
        ("0", "Enter how many items were returned"),
        ("9", "More items were returned than were shipped"),
    ):
        assert told in (await merchant.post(f"/desk{page}/return", **form | {"units-sencha": units})).words
    form["units-sencha"] = "1"
    for _ in range(2):
        assert (await merchant.post(f"/desk{page}/return", **form)).location == page
    assert site.log.shop.stock("sencha") == (before[0] + 1, before[1], before[2] - 1)
    assert "1 item returned" in (await ann.get(page)).words
    assert (await ann.post(f"/desk{page}/return", **form)).status in (403, 404)
    assert site.log.shop.violations() == []


@pytest.mark.slow
async def test_recording_a_return_again_under_another_reference_gets_409(site: ShopSite) -> None:
    """If two clerks record the same return under different references, the second gets 409 and the current count."""
    ann, merchant = await site.customer(), await site.merchant()
    where = await paid_order(ann)
    await merchant.send("POST", f"{where}/shipment")
    page = where.removeprefix("/api")
    first, second = [(await merchant.get(page)).fields(f"/desk{page}/return") for _ in range(2)]
    assert (await merchant.post(f"/desk{page}/return", **first | {"units-sencha": "1"})).location == page
    answer = await merchant.post(f"/desk{page}/return", **second | {"units-sencha": "1"})
    assert answer.status == 409
    assert "now has 2 items" in answer.words
    back = {"lines": [{"sku": "sencha", "quantity": 1}], "reference": "x", "units": 3}
    assert (await merchant.send("POST", f"{where}/return", json=back)).json["code"] == "UnitsDiffer"
    assert (await ann.get(where)).json["units"] == 2


async def test_a_partial_cancellation_or_return_needs_lines_and_a_reference(site: ShopSite) -> None:
    """A partial cancellation or return needs both lines and a reference.

    Without lines it would cancel the whole order. Without a reference, a second one would look like a retry of the
    first.
    """
    ann, merchant = await site.customer(), await site.merchant()
    where = await paid_order(ann)
    one = {"lines": [{"sku": "sencha", "quantity": 1}]}
    halves: list[dict[str, object]] = [{"lines": [], "reference": "p1"}, {"lines": []}, {"reference": "p1"}, {**one}]
    for half in halves:
        answer = await ann.send("POST", f"{where}/cancellation", json=half)
        assert (answer.status, answer.json["code"]) == (422, "InvalidRequest"), half
    assert (await ann.get(where)).json["units"] == 3
    await merchant.send("POST", f"{where}/shipment")
    assert (await merchant.send("POST", f"{where}/return", json=one)).status == 422
    for reference in ("monday", "tuesday", "tuesday"):
        assert (await merchant.send("POST", f"{where}/return", json=one | {"reference": reference})).status == 200
    assert (await ann.get(where)).json["units"] == 1


@pytest.mark.slow
async def test_shipping_a_cancelled_order_gets_409(site: ShopSite) -> None:
    """Shipping an order that was cancelled during packing gets 409. Shipping a paid order twice is harmless."""
    ann, merchant = await site.customer(), await site.merchant()
    where, other = [f"/desk{(await paid_order(ann)).removeprefix('/api')}" for _ in range(2)]
    desk = await merchant.get("/desk")
    await cancel(ann, where.replace("/desk", "/api"))
    answer = await merchant.post(where, ship="yes", **desk.fields(where))
    assert answer.status == 409
    assert "do not ship it" in answer.words
    for _ in range(2):
        assert (await merchant.post(other, ship="yes", **desk.fields(other))).location == "/desk"


async def test_shipping_after_a_partial_cancellation_needs_confirmation(site: ShopSite) -> None:
    """After a partial cancellation, shipping is refused until the merchant confirms the new unit count."""
    ann, merchant = await site.customer(), await site.merchant()
    order = await paid_order(ann)
    where = f"/desk{order.removeprefix('/api')}"
    page = (await merchant.get("/desk")).fields(where)
    await cancel(ann, order, kyusu=1)
    answer = await merchant.post(where, ship="yes", **page)
    assert answer.status == 409
    assert "now has 2 items. Nothing was saved" in answer.words
    assert (await merchant.send("POST", f"{order}/shipment?units=3")).json["code"] == "UnitsDiffer"
    assert (await ann.get(order)).json["status"] == "paid"
    assert (await merchant.post(where, ship="yes", **answer.fields(where))).location == "/desk"
    assert (await merchant.send("POST", f"{order}/shipment?units=3")).json["status"] == "shipped"


@pytest.mark.slow
async def test_a_status_change_resent_after_a_lost_reply_succeeds(
    site: ShopSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A status change that is resent after a lost reply succeeds, although the order already has the new status."""
    ann, merchant, submit = await site.customer(), await site.merchant(), site.log.submit
    sent, dropped = await paid_order(ann), await paid_order(ann)

    async def losing(payload: bytes, *, timeout: float) -> Receipt:  # noqa: ASYNC109 - as the client's
        is_first = site.log.submitted % 2 == 0
        receipt = await submit(payload, timeout=timeout)
        if is_first:
            raise OutcomeUnknown("no answer in time")
        return receipt

    site.log.submitted = 0
    monkeypatch.setattr(site.log, "submit", losing)
    assert (await merchant.send("POST", f"{sent}/shipment")).json["status"] == "shipped"
    assert (await merchant.send("POST", f"{sent}/delivery")).json["status"] == "delivered"
    assert (await ann.send("POST", f"{dropped}/cancellation", json={})).json["status"] == "refund_due"
    page = dropped.removeprefix("/api")
    assert (await ann.post(f"{page}/cancel")).location == page
    assert (await merchant.send("POST", f"{dropped}/shipment")).json["code"] == "TransitionRefused"


async def test_a_refunded_late_payment_is_not_shown_as_a_cancellation(site: ShopSite) -> None:
    """The order page distinguishes the refund of a late payment from a cancellation by the customer."""
    ann = await site.customer()
    where = (await ann.send("POST", "/api/orders", json=TWO_THINGS)).location.removeprefix("/api")
    form = (await ann.get(where)).fields(f"{where}/pay")
    site.log.shop.now_ms += 3_600_000
    page = (await ann.get((await ann.post(f"{where}/pay", **form)).location)).words
    assert page.startswith("Order refunded Your payment arrived after the order was closed")


async def test_the_pages_of_a_large_order_need_few_queries(site: ShopSite, monkeypatch: pytest.MonkeyPatch) -> None:
    """The pages for an order with a hundred lines need only a few queries, not one per line."""
    shop, merchant, query = site.log.shop, await site.merchant(), site.log.query
    skus = [f"sku-{number}" for number in range(100)]
    for sku in skus:
        shop.do(PutProduct(sku, f"Thing {sku}", 1, "EUR"))
        shop.do(AdjustStock(sku, 1, "x"))
    shop.do(PlaceOrder("o-1", "m-1", [Wanted(sku, 1) for sku in skus]))
    shop.do(PayOrder("o-1", 100, "EUR", "transfer-1"))
    asked = 0

    async def counting(request: bytes, *, consistency: str, timeout: float) -> bytes:  # noqa: ASYNC109 - as the client's
        nonlocal asked
        asked += 1
        return await query(request, consistency=consistency, timeout=timeout)

    monkeypatch.setattr(site.log, "query", counting)
    for url in ("/orders/o-1", "/desk"):
        asked = 0
        assert "Thing sku-99" in (await merchant.get(url)).words
        assert asked < 12


@pytest.mark.parametrize("error", BANK_ERRORS, ids=repr)
async def test_a_failed_capture_leaves_the_order_paid_and_is_retried(
    tmp_path: Path, autojump_clock: trio.testing.MockClock, error: Exception
) -> None:
    """If the capture fails, the order is still paid. The feed follower captures it once the provider recovers."""
    bank = Bank()
    site = await open_site(tmp_path, provider=bank)
    site.log.shop.do(OpenFeed())
    ann, capture = await site.customer(), bank.capture
    bank.capture = failing(error)  # type: ignore[method-assign] - for a while
    where = await paid_order(ann)
    await settle(site)
    assert bank.kept == 0
    bank.capture = capture  # type: ignore[method-assign]
    await settle(site)
    assert bank.kept == (await ann.get(where)).json["total_minor"]


@pytest.mark.parametrize("error", BANK_ERRORS, ids=repr)
async def test_an_authorisation_that_raises_can_be_retried(tmp_path: Path, error: Exception) -> None:
    """Any exception during authorisation gives ``ProviderSilent``, and a retry of the same attempt pays the order."""
    bank = Bank()
    site = await open_site(tmp_path, provider=bank)
    ann, authorise = await site.customer(), bank.authorise
    where = (await ann.send("POST", "/api/orders", json=TWO_THINGS)).location
    bank.authorise = failing(error)  # type: ignore[method-assign] - for a while
    assert (await ann.send("POST", f"{where}/payment", json=CARD)).json["code"] == "ProviderSilent"
    bank.authorise = authorise  # type: ignore[method-assign]
    assert (await ann.send("POST", f"{where}/payment", json=CARD)).json["status"] == "paid"


async def test_a_rejected_capture_does_not_block_later_captures(
    tmp_path: Path,
    autojump_clock: trio.testing.MockClock,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    """A capture that the provider rejects is logged and retried, and does not block later captures."""
    monkeypatch.setattr("shop_sm.web.services.change_feed_follower.PAGE", 2)
    bank = Bank()
    site = await open_site(tmp_path, provider=bank)
    shop = site.log.shop
    shop.do(OpenFeed())
    shop.do(RegisterCustomer("ann", "Ann"))
    for number in range(5):
        shop.do(PlaceOrder(f"o-{number}", "ann", [Wanted("sencha", 1)]))
        shop.do(PayOrder(f"o-{number}", 1_280, "EUR", f"o-{number}~1"))
        bank.aside[f"o-{number}~1"] = 1_280
    del bank.aside["o-0~1"]
    await settle(site)
    assert len(bank.taken) == 4
    assert "o-0" in caplog.text
    bank.aside["o-0~1"] = 1_280
    await settle(site)
    assert len(bank.taken) == 5


@pytest.mark.parametrize("ending", ["paid", "cancelled"])
async def test_an_unrecorded_authorisation_is_released_after_a_crash(
    tmp_path: Path, autojump_clock: trio.testing.MockClock, ending: str
) -> None:
    """An authorisation is released even if the web process died right after the provider granted it.

    The customer then pays with another attempt, or cancels the order.
    """
    bank = Bank()
    site = await open_site(tmp_path, provider=bank)
    site.log.shop.do(OpenFeed())
    ann, authorise = await site.customer(), bank.authorise
    where = (await ann.send("POST", "/api/orders", json=TWO_THINGS)).location
    with trio.CancelScope() as process:

        async def dying(reference: str, amount_minor: int, currency: str, card: str) -> str:
            await authorise(reference, amount_minor, currency, card)
            process.cancel()
            await trio.sleep_forever()
            return ""

        bank.authorise = dying  # type: ignore[method-assign] - with its process
        await ann.send("POST", f"{where}/payment", json=CARD | {"attempt": "another"})
    bank.authorise = authorise  # type: ignore[method-assign]
    assert sum(bank.aside.values()) > 0
    if ending == "paid":
        assert (await ann.send("POST", f"{where}/payment", json=CARD)).json["status"] == "paid"
    else:
        await cancel(ann, where)
    await settle(site)
    assert sum(bank.aside.values()) == bank.kept
    assert (bank.kept > 0) == (ending == "paid")


@pytest.mark.slow
@pytest.mark.parametrize("ending", ["paid", "paid after a card was declined", "paid for less", "cancelled", "expired"])
async def test_retrying_a_payment_without_a_leader_authorises_the_card_once(
    tmp_path: Path, autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch, ending: str
) -> None:
    """Retrying a payment from a reloaded page while there is no leader authorises the card only once.

    However the order ends, every authorisation that did not pay it is released.
    """
    bank = Bank()
    site = await open_site(tmp_path, provider=bank)
    site.log.shop.do(OpenFeed())
    ann = await site.customer()
    where = (await ann.send("POST", "/api/orders", json=TWO_THINGS)).location
    page = where.removeprefix("/api")

    async def without_leader(payload: bytes, *, timeout: float) -> Receipt:  # noqa: ASYNC109 - as the client's
        raise Unavailable("no leader")

    monkeypatch.setattr("shop_sm.web.pages.storefront.WITHIN_S", 0.01)
    for _ in range(3):
        form = (await ann.get(page)).fields(f"{page}/pay")
        with monkeypatch.context() as patched:
            patched.setattr(site.log, "submit", without_leader)
            assert (await ann.post(f"{page}/pay", **form)).status == 503
    assert len(bank.aside) == 1
    if ending == "cancelled":
        await cancel(ann, where)
    elif ending == "expired":
        site.log.shop.now_ms += 3_600_000
        site.log.shop.do(ExpireOrders())
    else:
        if ending == "paid for less":
            await cancel(ann, where, kyusu=1)
        form = (await ann.get(page)).fields(f"{page}/pay")
        attempt = {"attempt": "2"} if ending == "paid after a card was declined" else {}
        assert (await ann.post(f"{page}/pay", **form | attempt)).location == page
    await settle(site)
    assert sum(bank.aside.values()) == bank.kept
    assert (bank.kept > 0) == ending.startswith("paid")
