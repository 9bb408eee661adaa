"""Version 2 of the state machine: its activation, the expiry timer, the new commands and the order search."""

from datetime import timedelta

import msgspec
import pytest

from replog.testing import Sandbox
from shop_sm import Shop
from shop_sm import answers as a
from shop_sm import commands as c
from shop_sm import queries as q
from shop_sm import results as r
from shop_sm.limits import EXPIRED_PER_TIMER_MAX
from shop_sm.order_status import Status

from .comparison import first_difference

HASH = "$argon2id$"
MARCH_2_MS = 1_772_409_600_000
OLD = c.ImportOrder("#1", "mira@example.org", [c.ImportedLine("JUG 01/W", 2, 1_299, "Jug")], "EUR", MARCH_2_MS)


class Version2(Shop, version=2):
    pass


class Store:
    """A shop with tea and the customer ann in a sandbox, which checks the invariants after every step."""

    def __init__(self, version: int = 2, machine: Shop | None = None) -> None:
        self.sandbox = Sandbox(machine or Shop(), version=version)
        self.do(c.Batch([c.PutProduct("tea", "Tea", 250, "USD"), c.AdjustStock("tea", 1_000, "d")]))
        self.do(c.RegisterCustomer("ann", "Änne Berg"))

    def do(self, command: c.Command) -> r.Result:
        return r.explained(command, r.decode_result(self.sandbox.submit(c.encode_command(command)).reply))

    def ask(self, query: q.Query) -> a.Answer:
        return a.decode_answer(self.sandbox.query(q.encode_query(query)))

    def order(self, name: str) -> a.OrderAnswer:
        answer = self.ask(q.OrderQuery(name))
        assert isinstance(answer, a.OrderAnswer), answer
        return answer

    def totals(self, currency: str) -> a.DayTotals:
        answer = self.ask(q.TotalsQuery())
        assert isinstance(answer, a.Totals)
        return next(row for row in answer.currencies if row.currency == currency)

    def search(self, text: str = "", status: Status | None = None) -> list[str]:
        found: list[str] = []
        cursor = b""
        while True:
            page = self.ask(q.OrdersQuery(status, text, cursor, 2))
            assert isinstance(page, a.OrdersPage)
            found += [order.order for order in page.orders]
            if not (cursor := page.next_cursor):
                return found


def place(name: str, pay_within_ms: int = 1_000) -> c.PlaceOrder:
    return c.PlaceOrder(name, "ann", [c.Wanted("tea", 1)], 0, pay_within_ms)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_the_old_commands_match_the_model_when_a_timer_expires_the_orders(seed: int) -> None:
    assert first_difference(seed, 300, version=2) is None


def test_version_1_treats_a_new_command_as_the_old_release_does() -> None:
    """It replies ``Malformed`` and writes nothing, so it does not even expire an overdue order."""
    store = Store(version=1)
    store.do(place("o-1"))
    store.sandbox.advance(timedelta(seconds=5))
    address = c.SetAddress("o-1", "1 Street")
    for command in (address, OLD, c.Batch([place("o-2"), address]), c.Once("ann", "k", bytes(16), address)):
        assert store.sandbox.submit(c.encode_command(command)).reply == r.encode_result(r.Malformed())
        assert "replog upgrade activate 2" in str(store.do(command))
    assert store.search() == store.search(status=Status.PLACED) == ["o-1"]


def test_the_timer_expires_each_order_at_its_deadline_without_a_command() -> None:
    store = Store(version=1)
    store.do(place("before", 3_000))
    store.sandbox.upgrade(Version2())
    store.sandbox.advance(timedelta(milliseconds=2_999))
    assert store.order("before").status is Status.PLACED
    store.sandbox.advance(timedelta(milliseconds=1))
    assert store.order("before").status is Status.EXPIRED
    store.do(place("late", 9_000))
    store.do(c.Batch([place(f"o-{number}") for number in range(2 * EXPIRED_PER_TIMER_MAX + 1)]))
    store.sandbox.advance(timedelta(seconds=1))
    assert store.search(status=Status.PLACED) == ["late"]
    store.sandbox.advance(timedelta(seconds=60))
    assert store.order("late").closed_ms == store.order("late").due_ms


def test_logins_are_case_insensitive_after_the_upgrade(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shop_sm.handlers.accounts.MIGRATED_PER_STEP_MAX", 2)
    store = Store(version=1)
    names = {"c-1": "Ann@example.org", "c-2": "ann@example.org", "c-3": "Émile@example.org"}
    for customer, name in names.items():
        assert store.do(c.SignUp(customer, name, HASH)) == r.CustomerRegistered(customer)
    assert isinstance(store.ask(q.LoginQuery(name="émile@example.org")), a.NotFound)
    store.sandbox.upgrade()
    for _ in range(2):
        assert store.do(c.SignUp("c-4", "Bob@example.org", HASH)) == r.CustomerRegistered("c-4")
    for customer, name in [*names.items(), ("c-3", "émile@EXAMPLE.org"), ("c-4", "bob@example.org")]:
        login = store.ask(q.LoginQuery(name=name))
        assert isinstance(login, a.LoginAnswer)
        assert login.customer == customer
        assert store.do(c.SignUp("c-5", name, HASH)) == r.NameTaken(name)


def test_an_address_can_be_set_until_the_order_is_shipped() -> None:
    store = Store()
    store.do(place("o-1"))
    assert isinstance(store.do(c.SetAddress("o-1", " \n")), r.InvalidField)
    assert store.do(c.SetAddress("o-1", "1 Street")) == r.AddressSet("o-1")
    store.do(c.Batch([c.PayOrder("o-1", 250, "USD", "p"), c.ShipOrder("o-1")]))
    assert store.do(c.SetAddress("o-1", "1 Street")) == r.AddressSet("o-1")
    assert isinstance(store.do(c.SetAddress("o-1", "2 Street")), r.TransitionRefused)
    assert store.order("o-1").ship_to == "1 Street"


def test_shipping_is_refunded_once_with_its_tax() -> None:
    store = Store()
    store.do(c.SetTerms("USD", 100_000, 500, 1_000))
    store.do(c.CheckOut("o-1", "ann", [c.Wanted("tea", 8)], keeps_terms=True))
    assert isinstance(store.do(c.RefundShipping("o-1", "s")), r.TransitionRefused)
    store.do(c.PayOrder("o-1", 2_200, "USD", "p"))
    assert isinstance(store.do(c.RefundShipping("o-1", "s")), r.NothingOwed)
    store.do(c.CancelLines("o-1", "five", [c.Wanted("tea", 5)]))  # the order loses free shipping
    first = store.do(c.RefundShipping("o-1", "s"))
    assert isinstance(first, r.LinesCancelled)
    assert (first.value_minor, first.total_minor, first.is_owed) == (550, 825, True)
    assert store.do(c.RefundShipping("o-1", "s")) == first
    assert isinstance(store.do(c.RefundShipping("o-1", "again")), r.NothingOwed)
    assert isinstance(store.do(c.RefundShipping("o-1", "five")), r.CancellationDiffers)
    store.do(c.CancelLines("o-1", "one", [c.Wanted("tea", 1)]))
    order = store.order("o-1")
    assert (order.total_minor, order.owed_minor, order.paid_minor) == (550, 1_650, 2_200)
    assert [part.is_shipping for part in order.cancellations] == [False, True, False]


@pytest.mark.parametrize("status", list(Status))
def test_an_imported_order_keeps_its_status_and_moves_stock_only_when_goods_come_back(status: Status) -> None:
    store = Store()
    store.do(c.OpenFeed())
    order = msgspec.structs.replace(OLD, lines=[c.ImportedLine("tea", 2, 100)], status=status, utc_offset_min=-300)
    assert store.do(order) == r.OrderImported("#1")
    store.sandbox.advance(timedelta(days=30))
    assert (store.order("#1").status, store.order("#1").booked_day) == (status, MARCH_2_MS // 86_400_000 - 1)
    assert store.ask(q.EventsQuery()) == a.EventsPage([], 1, 1)
    assert store.ask(q.StockQuery("tea")) == a.StockAnswer("tea", 1_000, 0, 0, 1_000)
    for step in (c.PayOrder("#1", 200, "EUR", "p"), c.CancelOrder("#1"), c.RefundOrder("#1")):
        store.do(step)
    assert store.do(order) == r.OrderImported("#1")
    assert store.do(msgspec.structs.replace(order, tax_minor=1)) == r.OrderDiffers("#1")
    returned = store.do(c.ReturnLines("#1", "back", [c.Wanted("tea", 1)]))
    assert isinstance(returned, r.LinesCancelled) == (status in (Status.SHIPPED, Status.DELIVERED))
    assert store.do(order) == r.OrderImported("#1")
    store.do(msgspec.structs.replace(order, order="#2", currency="CHF", refunded_minor=1))
    assert isinstance(store.do(c.ReturnLines("#2", "back", [c.Wanted("tea", 1)])), r.InvalidField)
    units = 1_000 + {Status.PLACED: 2, Status.PAID: 2, Status.SHIPPED: 1, Status.DELIVERED: 1}.get(status, 0)
    assert store.ask(q.StockQuery("tea")) == a.StockAnswer("tea", units, 0, 0, units)
    assert store.totals("EUR").orders == 1


def test_a_credit_note_of_a_guest_lowers_the_revenue() -> None:
    store = Store()
    store.do(OLD)
    credit = c.ImportOrder("C1", "", [c.ImportedLine("JUG 01/W", -1, 1_299)], "EUR", MARCH_2_MS)
    assert isinstance(store.do(msgspec.structs.replace(credit, status=Status.PAID)), r.InvalidField)
    assert store.do(credit) == r.OrderImported("C1")
    assert (store.totals("EUR").units, store.totals("EUR").revenue_minor) == (1, 1_299)
    assert store.do(c.SignUp("c-9", "mira@example.org", HASH)) == r.CustomerRegistered("c-9")


def test_a_repeated_product_import_does_not_undo_sales() -> None:
    store = Store()
    jug = c.ImportProduct(c.PutProduct("CRÈME 01/W", "Jug", 1_299, "USD"), stock=7)
    assert store.do(jug) == r.ProductStored("CRÈME 01/W", 1)
    store.do(c.PlaceOrder("o-1", "ann", [c.Wanted("CRÈME 01/W", 2)]))
    assert store.do(jug) == r.ProductStored("CRÈME 01/W", 1)
    assert store.ask(q.StockQuery("CRÈME 01/W")) == a.StockAnswer("CRÈME 01/W", 5, 2, 0, 7)
    assert store.do(msgspec.structs.replace(jug, stock=9)).field == "stock"
    assert store.ask(q.StockQuery("CRÈME 01/W")) == a.StockAnswer("CRÈME 01/W", 5, 2, 0, 7)
    assert store.do(c.PutProduct("CRÈME 01/W", "Jug", 999, "USD")) == r.ProductStored("CRÈME 01/W", 2)
    assert store.do(jug) == r.ProductChanged("CRÈME 01/W", 2)
    assert isinstance(store.do(c.PutProduct("NEW 1", "Jug", 999, "USD")), r.InvalidField)


def test_orders_are_listed_newest_first_and_searched(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shop_sm.handlers.order_search.SEARCHED_PER_QUERY_MAX", 3)
    store = Store()
    store.do(OLD)
    for number in range(6):
        store.do(place(f"o-{number}", 9_000 - number % 2))
        store.sandbox.advance(timedelta(milliseconds=1))
    store.do(c.Batch([c.CancelOrder("o-4"), c.PayOrder("o-1", 250, "USD", "p"), c.SetAddress("o-2", "1 Elm (rear)")]))
    assert store.search() == ["o-5", "o-4", "o-3", "o-2", "o-1", "o-0", "#1"]
    assert store.search("änne", Status.PLACED) == ["o-5", "o-3", "o-2", "o-0"]
    assert store.search("jug") == store.search("MIRA@") == store.search("#1") == ["#1"]
    assert store.search("elm (") == ["o-2"]
