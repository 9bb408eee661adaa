"""The rules of cluster version 16: shortages, imported goods, included tax, conditions, erasure and logouts."""

import random
from typing import get_args

import pytest
from msgspec.structs import replace

from shop_sm import ShopClient
from shop_sm import commands as c
from shop_sm import queries as q
from shop_sm import results as r
from shop_sm.limits import ENDED_SESSIONS_MAX, REFUND_RETRIED_MS, TRACKED_ORDERS
from shop_sm.model import keys, records
from shop_sm.model.bookings import bookings_of
from shop_sm.model.validation import WAS_FORGOTTEN
from shop_sm.order_status import Capture, CardRefund, Status
from shop_sm.shop import NEWEST_VERSION

from .conftest import Shop
from .memory_log import MemoryLog
from .shop_under_test import HOUR_MS, MONDAY_MS, ShopUnderTest, stocked_shop
from .test_version_2 import HASH
from .test_version_4 import rows

Step = c.PaymentStep
TEA = [c.Wanted("tea", 1)]
LINES = [c.ImportedLine("tea", 2, 119), c.ImportedLine("pot", 2, 238), c.ImportedLine("gone", 1, 0)]
OPEN = c.ImportDetailedOrder("#1", "", LINES, "USD", MONDAY_MS, status=Status.PAID, ship_to="1 Secret Street")
NEW_COMMANDS: list[c.SingleCommand] = [
    c.ImportDatedProduct(c.PutProduct("tea", "Tea", 250, "USD"), stock=1, saved_ms=MONDAY_MS),
    OPEN,
    c.ForgetAddress("#1"),
    c.CountStock("tea", 0, "count"),
    c.PayByCard("o", 1, "USD", "card"),
    c.RecordPayment("card", Step.CAPTURED),
    c.IfUnchanged(c.CancelOrder("o")),
    c.EndSession("ann", "phone", 1),
    c.ReadClock(),
]


def paid_by_card() -> ShopUnderTest:
    shop = stocked_shop(NEWEST_VERSION)
    shop.do(c.Batch([c.PlaceOrder("o", "ann", [c.Wanted("tea", 3)]), c.PayByCard("o", 750, "USD", "card")]))
    return shop


def shop_rows(shop: ShopUnderTest) -> dict[bytes, bytes]:
    return {key: value for key, value in rows(shop).items() if key[:1].islower()}


def plain(order: c.ImportDetailedOrder) -> c.ImportOrder:
    return c.ImportOrder(*(getattr(order, name) for name in c.ImportOrder.__struct_fields__))


def test_version_1_names_its_activation_for_a_conditional_change_of_address() -> None:
    command = c.IfUnchanged(c.SetAddress("o", "1 Quay"))
    assert r.explained(command, r.Malformed()) == r.NeedsUpgrade(2)


def test_the_new_commands_are_malformed_before_finalizing() -> None:
    assert set(map(type, NEW_COMMANDS)) == set(get_args(c.FinalizedCommand))
    shop = ShopUnderTest(version=NEWEST_VERSION, cluster=TRACKED_ORDERS - 1)
    for command in [*NEW_COMMANDS, c.ReplaceOrder(OPEN)]:
        for sent in (command, c.Batch([c.OpenFeed(), command]), c.Once("ann", "key", bytes(16), command)):
            assert shop.do(sent) == r.Malformed()
    assert shop_rows(shop) == {}


@pytest.mark.parametrize("seed", range(3))
def test_only_goods_on_the_shelf_go_on_sale(seed: int) -> None:
    """Goods vanish from the shelf, and each count finds that out. Orders of both kinds come and go meanwhile."""
    rng, shop = random.Random(seed), stocked_shop(NEWEST_VERSION)
    shelf = 10
    waiting: dict[str, int] = {}
    shortages = 0
    for number in range(60):
        name, units, kind = f"n-{number}", rng.randint(1, 4), rng.randrange(5)
        if kind == 0 and isinstance(shop.do(c.PlaceOrder(name, "ann", [c.Wanted("tea", units)])), r.OrderPlaced):
            waiting[name] = units
        elif kind == 1 and waiting:
            shop.do(c.CancelOrder(closed := rng.choice(list(waiting))))
            del waiting[closed]
        elif kind == 2:
            assert isinstance(shop.do(c.AdjustStock("tea", units, name)), r.StockAdjusted)
            shelf += units
        elif kind >= 3:
            shipped = rng.randint(0, units)
            order = replace(OPEN, order=name, lines=[c.ImportedLine("tea", units, 1)], shipped_units=[shipped])
            shop.do(replace(order, departure=c.Departure(left_ms={"tea": (MONDAY_MS, MONDAY_MS)})))
            waiting[name] = units - shipped
            shelf = rng.randint(shelf // 2, shelf)
            [books] = shop.ask(q.ShelvesQuery(["tea"], name)).shelves
            count = c.CountStock("tea", shelf - books.open_units - books.on_hand + books.shortage, name)
            assert shop.do(count) == shop.do(count) == r.StockAdjusted("tea", shop.product("tea").on_hand)
        free, tea = shelf - sum(waiting.values()), shop.product("tea")
        assert (tea.on_hand, tea.shortage) == (max(free, 0), max(-free, 0))
        shortages += free < 0
    assert shortages
    assert shop.violations() == []


def test_goods_that_have_left_come_back_only_with_a_return() -> None:
    shop = stocked_shop(NEWEST_VERSION)
    for name in ("#1", "#2"):
        shop.do(replace(OPEN, order=name, placed_ms=MONDAY_MS - 24 * HOUR_MS, shipped_units=[1, c.PARTLY_SHIPPED, 0]))
    assert [(line.sku, units) for line, units in shop.ask(q.OrderQuery("#1")).lines_to_pack][:2] == [
        ("tea", 1),
        ("pot", 2),
    ]
    assert [one.partly_shipped_order for one in shop.ask(q.ShelvesQuery(["tea", "pot"], "count")).shelves] == ["", "#2"]
    assert isinstance(shop.do(c.CancelLines("#1", "both", [c.Wanted("tea", 2)])), r.InvalidField)
    for command, stock in [
        (c.CancelLines("#1", "one", TEA), (11, 10)),
        (c.CancelOrder("#1"), (11, 10)),
        (c.CancelLines("#2", "may-have-left", [c.Wanted("pot", 1)]), (11, 10)),
        (c.ShipOrder("#2"), (11, 10)),
        (c.ReturnLines("#2", "back", [c.Wanted("tea", 2), c.Wanted("pot", 1), c.Wanted("gone", 1)]), (13, 11)),
    ]:
        assert not isinstance(shop.do(command), r.Refusal)
        shop.do(command)
        assert (shop.stock("tea")[0], shop.stock("pot")[0], shop.violations()) == (*stock, [])


@pytest.mark.parametrize("shipped", [[1], [3, 0, 0], [-2, 0, 0]])
def test_shipped_units_must_fit_the_lines(shipped: list[int]) -> None:
    assert stocked_shop(NEWEST_VERSION).do(replace(OPEN, shipped_units=shipped)).field == "shipped_units"


@pytest.mark.parametrize(("cluster", "status"), [(TRACKED_ORDERS - 1, Status.PAID), (TRACKED_ORDERS, Status.SHIPPED)])
def test_paying_an_order_that_has_left_ships_it(cluster: int, status: Status) -> None:
    shop = ShopUnderTest(version=NEWEST_VERSION, cluster=cluster)
    shop.do(plain(replace(OPEN, status=Status.PLACED, is_delivery_assumed=True)))
    payment = c.PayOrder("#1", 714, "USD", "cash")
    assert shop.do(payment) == shop.do(payment) == r.OrderAdvanced("#1", Status.PAID, MONDAY_MS)
    assert (shop.ask(q.OrderQuery("#1")).status, shop.violations()) == (status, [])


def test_an_update_adds_the_included_tax_and_a_return_takes_its_share_back() -> None:
    shop, order = stocked_shop(NEWEST_VERSION), replace(OPEN, status=Status.DELIVERED)
    shop.do(plain(order))
    shop.do(c.ReplaceOrder(replace(order, included_tax_minor=114)))
    shop.do(c.ReturnLines("#1", "back", TEA))
    assert [one[1:] for one in bookings_of(shop.ask(q.OrderQuery("#1")))] == [(0, 119, -19), (714, 0, 114)]


@pytest.mark.parametrize(
    "move", [c.PlaceOrder("o", "ann", [c.Wanted("jug", 1)]), c.AdjustStock("jug", 1, "0"), c.CountStock("jug", 0, "z")]
)
def test_an_import_sets_the_stock_only_until_it_has_moved(move: c.SingleCommand) -> None:
    shop, jug = stocked_shop(NEWEST_VERSION), c.ImportProduct(c.PutProduct("jug", "Jug", 1, "USD"), stock=-3)
    shop.do(jug)
    assert (shop.product("jug").shortage, shop.violations()) == (3, [])
    shop.do(replace(jug, stock=7))
    assert shop.stock("jug") == (7, 0, 0)
    shop.do(move)
    before = shop_rows(shop)
    assert shop.do(replace(jug, stock=7)) == r.ProductStored("jug", 1)
    assert shop.do(replace(jug, stock=12)).field == "stock"
    assert shop_rows(shop) == before


@pytest.mark.parametrize(
    ("change", "seen"),
    [
        (c.PayOrder("o", 500, "USD", "cash"), c.IfUnchanged(c.CancelOrder("o"), status=Status.PLACED)),
        (c.CancelLines("o", "one", TEA), c.IfUnchanged(c.CancelOrder("o"), total_minor=500)),
        (c.SetAddress("o", "New Road"), c.IfUnchanged(c.SetAddress("o", "Old Road"), ship_to="")),
    ],
)
def test_a_condition_refuses_after_another_change_but_not_after_its_own(
    change: c.SingleCommand, seen: c.IfUnchanged
) -> None:
    for is_changed in (False, True):
        shop = stocked_shop(NEWEST_VERSION)
        shop.do(c.Batch([c.PlaceOrder("o", "ann", [c.Wanted("tea", 2)]), *[change][:is_changed]]))
        before = shop_rows(shop)
        assert [shop.do(seen) == r.OrderChanged("o") for _ in range(2)] == [is_changed] * 2
        assert (shop_rows(shop) == before) == is_changed


@pytest.mark.parametrize("seed", range(4))
def test_no_order_of_steps_ships_or_refunds_without_money(seed: int) -> None:
    rng = random.Random(seed)
    steps = [
        *(c.RecordPayment("card", step, part) for step in Step for part in ("one", c.THE_REST)),
        *(c.CancelLines("o", "one", TEA), c.ReturnLines("o", "one", TEA), c.CancelOrder("o"), c.CancelOrder("o")),
        *(c.ShipOrder("o"), c.RefundLines("o", "one"), c.RefundOrder("o"), c.PayByCard("o", 750, "USD", "card")),
    ]
    for _ in range(8):
        shop = paid_by_card()
        for step in rng.choices(steps, k=10):
            before = shop_rows(shop)
            result = shop.do(step)
            after, order = shop_rows(shop), shop.ask(q.OrderQuery("o"))
            assert after == before or not isinstance(result, r.Refusal)
            if isinstance(step, c.ShipOrder | c.RefundLines | c.RefundOrder) and after != before:
                assert order.capture is Capture.CAPTURED
            shop.do(step)
            assert (shop_rows(shop), shop.violations()) == (after, [])


def test_a_refused_capture_cancels_the_order_and_leaves_nothing_owed() -> None:
    shop = paid_by_card()
    shop.do(c.Batch([c.CancelLines("o", "one", TEA), c.RecordPayment("card", Step.CAPTURE_REFUSED)]))
    order = shop.ask(q.OrderQuery("o"))
    assert (order.status, order.owed_minor, list(bookings_of(order)), shop.stock("tea")) == (
        Status.CANCELLED,
        0,
        [],
        (10, 0, 0),
    )
    assert shop.do(c.RecordPayment("card", Step.CAPTURED)) == r.UnknownPayment("card")
    assert isinstance(shop.do(c.PayOrder("o", 500, "USD", "transfer")), r.RefundOwed)
    assert (isinstance(shop.do(c.RefundOrder("o")), r.OrderAdvanced), shop.violations()) == (True, [])


@pytest.mark.parametrize(("part", "by_hand"), [("one", c.RefundLines("o", "one")), (c.THE_REST, c.RefundOrder("o"))])
def test_a_failed_refund_is_owed_again_but_only_once(part: str, by_hand: c.SingleCommand) -> None:
    shop = paid_by_card()
    shop.do(c.Batch([c.RecordPayment("card", Step.CAPTURED), c.CancelLines("o", "one", TEA), c.CancelOrder("o")]))
    done, failed = (c.RecordPayment("card", step, part) for step in (Step.REFUNDED, Step.REFUND_FAILED))
    for command, is_owed in [(done, False), (failed, True), (done, True), (by_hand, False), (failed, False)]:
        shop.do(command)
        assert (part in shop.ask(q.OrderQuery("o")).refunds_due, shop.violations()) == (is_owed, [])


def test_a_card_refund_that_fails_after_one_by_hand_is_not_owed_again() -> None:
    shop = paid_by_card()
    shop.do(c.Batch([c.RecordPayment("card", Step.CAPTURED), c.CancelOrder("o")]))
    shop.do(c.Batch([c.RecordPayment("card", Step.REFUND_STARTED), c.RefundOrder("o")]))
    shop.do(c.RecordPayment("card", Step.REFUND_FAILED))
    assert (shop.ask(q.OrderQuery("o")).status, shop.violations()) == (Status.REFUNDED, [])


def test_a_capture_that_is_reported_after_a_cancellation_allows_no_refund_by_hand() -> None:
    shop = paid_by_card()
    shop.do(c.Batch([c.CancelOrder("o"), c.RecordPayment("card", Step.CAPTURED)]))
    assert isinstance(shop.do(c.RefundOrder("o")), r.TransitionRefused)


def test_a_refund_is_not_retried_once_the_provider_may_have_forgotten_it() -> None:
    shop, start = paid_by_card(), c.RecordPayment("card", Step.REFUND_STARTED, "one")
    shop.do(c.Batch([c.RecordPayment("card", Step.CAPTURED), c.CancelLines("o", "one", TEA)]))
    for wait_ms, state in [
        (10**9, CardRefund.STARTED),
        (REFUND_RETRIED_MS - 1, CardRefund.STARTED),
        (1, CardRefund.UNKNOWN),
    ]:
        shop.wait(wait_ms)
        assert shop.do(start) == r.PaymentRecorded("o", state)


@pytest.mark.parametrize(
    "fields",
    [
        {"shipped_ms": 1},
        {"card": records.CardPayment(Capture.REFUSED)},
        {"card": records.CardPayment(Capture.CAPTURED, {"none": records.ProviderRefund(CardRefund.DONE, 1)})},
    ],
)
def test_the_audit_checks_a_card_payment(fields: dict[str, object]) -> None:
    shop = paid_by_card()
    shop.store.write({b"oo": records.encode(replace(records.decode_order(rows(shop)[b"oo"]), **fields))})
    assert len(shop.violations()) == 1


@pytest.mark.parametrize("per_command", [1, 100])
@pytest.mark.parametrize("customer", ["secret@example.org", "Secret-Name"])
async def test_a_personal_id_leaves_the_state(customer: str, per_command: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shop_sm.handlers.erasure.ERASED_PER_COMMAND_MAX", per_command)
    monkeypatch.setattr("shop_sm.handlers.erasure.EVENTS_ERASED_PER_COMMAND_MAX", per_command)
    shop = stocked_shop(NEWEST_VERSION)
    imports = [replace(OPEN, order=f"#{number}", customer=customer) for number in range(3)]
    shop.do(c.Batch([c.OpenFeed(), c.RegisterCustomer(customer, "Secret"), *imports, c.ShipOrder("#0")]))
    totals = shop.totals()
    for interrupted in (c.ForgetCustomer(customer), c.ForgetCustomer(customer, keys.EVENT)):
        shop.do(interrupted)
        assert ([shop.do(one) for one in imports], shop.violations()) == (
            [r.OrderImported(one.order) for one in imports],
            [],
        )
    client = ShopClient(MemoryLog(shop))
    new_id = (await client.forget_customer(customer)).customer
    assert (
        await client.forget_customer(customer)
        == await client.forget_customer(new_id)
        == r.CustomerForgotten(new_id, 0, 2)
    )
    assert shop.totals() == totals
    shop.do(c.Batch([c.ShipOrder("#1"), c.CancelOrder("#2"), replace(imports[0], order="#new")]))
    assert shop.do(c.RegisterCustomer(customer, "Name")) == shop.do(c.PlaceOrder("o", customer, TEA)) == WAS_FORGOTTEN
    assert len([one async for one in client.orders_of(new_id)]) == 4
    assert [key for key, value in shop_rows(shop).items() if b"secret" in (key + value).lower()] == []
    assert shop.violations() == []


def test_a_guests_address_is_erased_once_the_parcel_has_left_and_stays_erased() -> None:
    shop = stocked_shop(NEWEST_VERSION)
    shop.do(c.Batch([OPEN, sent := replace(OPEN, order="#2", status=Status.SHIPPED)]))
    assert isinstance(shop.do(c.ForgetAddress("#1")), r.TransitionRefused)
    shop.do(c.Batch([c.ForgetAddress("#2"), c.ReplaceOrder(replace(sent, tax_minor=1))]))
    assert [shop.ask(q.OrderQuery(name)).ship_to for name in ("#1", "#2")] == [OPEN.ship_to, ""]


@pytest.mark.parametrize(("cluster", "ship_to"), [(TRACKED_ORDERS - 1, OPEN.ship_to), (TRACKED_ORDERS, "")])
def test_forgetting_erases_the_address_of_an_order_that_has_left_unpaid(cluster: int, ship_to: str) -> None:
    shop = ShopUnderTest(version=NEWEST_VERSION, cluster=cluster)
    shop.do(plain(replace(OPEN, customer="bea", status=Status.PLACED, is_delivery_assumed=True)))
    shop.do(c.ForgetCustomer("bea"))
    assert shop.ask(q.OrderQuery("#1")).ship_to == ship_to


def test_a_login_remembers_a_bounded_number_of_ended_sessions() -> None:
    shop = ShopUnderTest(version=NEWEST_VERSION)
    shop.do(c.Batch([c.SignUp("bea", "Bea", HASH), c.EndSession("bea", "old", 10)]))
    shop.wait(10)
    names = [f"s{number}" for number in range(ENDED_SESSIONS_MAX)]
    shop.do(c.Batch([c.EndSession("bea", name, 10) for name in [*names, names[0]]]))
    login = shop.ask(q.LoginQuery("bea"))
    assert (login.epoch, login.ended_sessions, shop.violations()) == (1, names, [])
    shop.do(c.EndSession("bea", "one-more", 10))
    assert shop.ask(q.LoginQuery("bea")) == replace(login, epoch=2, ended_sessions=[])


@pytest.mark.slow
def test_the_commands_for_addresses_and_failed_refunds(shop: Shop, log: MemoryLog) -> None:
    log.shop = stocked_shop(NEWEST_VERSION)
    log.shop.do(c.Batch([c.PlaceOrder("o", "ann", TEA), c.PayByCard("o", 250, "USD", "o~1")]))
    assert shop("order", "address", "o", "Ann", "2 New Road").code == 0
    assert "Ann, 2 New Road" in shop("order", "show", "o").out
    assert [shop("order", word, "o").code for word in ("ship", "forget", "cancel", "forget")] == [4, 4, 0, 0]
    assert shop("order", "refund", "o", "--by-hand").code == 4
    log.shop.do(c.RecordPayment("o~1", Step.REFUNDED))
    assert [shop("order", word, "o").code for word in ("reopen", "refund", "reopen")] == [0, 0, 0]
    order = log.shop.ask(q.OrderQuery("o"))
    assert (order.status, order.ship_to) == (Status.REFUNDED, "")
