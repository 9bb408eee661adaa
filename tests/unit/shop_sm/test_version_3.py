"""Version 3 of the state machine: replacing an imported order."""

import pytest
from msgspec.structs import replace

from shop_sm import commands as c
from shop_sm import queries as q
from shop_sm import results as r
from shop_sm.limits import DAY_MINOR_MAX
from shop_sm.order_status import Status

from .test_version_2 import OLD, Store, place

DAY_MS = 86_400_000
NEW = replace(OLD, customer="", lines=[c.ImportedLine("JUG", 1, 500)])


def test_a_subclass_of_a_command_needs_the_same_version() -> None:
    class Correction(c.ReplaceOrder, frozen=True):
        pass

    assert Store(2).do(Correction(NEW)) == r.NeedsUpgrade(3)


@pytest.mark.parametrize("version", [1, 2])
def test_an_earlier_version_does_not_know_the_command(version: int) -> None:
    store = Store(version)
    command = c.ReplaceOrder(NEW)
    for wrapped in (command, c.Batch([place("o-1"), command]), c.Once("ann", "k", bytes(16), command)):
        assert store.do(wrapped) == r.NeedsUpgrade(3)
    assert store.search() == []
    store.sandbox.upgrade()
    assert store.do(command) == r.OrderImported("#1")


@pytest.mark.parametrize("status", list(Status))
def test_the_totals_are_those_of_a_shop_that_never_had_the_wrong_order(status: Status) -> None:
    store, expected = Store(3), Store(3)
    wrong, others = replace(OLD, status=status), [replace(OLD, order=name) for name in ("#2", "#3")]
    store.do(c.Batch([wrong, others[0]]))
    for order in (NEW, replace(wrong, placed_ms=OLD.placed_ms + DAY_MS), replace(wrong, currency="GBP"), NEW, NEW):
        assert store.do(c.ReplaceOrder(order)) == r.OrderImported("#1")
    last = c.Batch([others[1], c.PutProduct("eur", "Eur", 1, "EUR"), c.AdjustStock("eur", 1, "d"),
                    c.PlaceOrder("o-1", "ann", [c.Wanted("eur", 1)], OLD.booked_day)])  # fmt: skip
    store.do(last)
    expected.do(c.Batch([others[0], NEW, *last.commands]))
    assert store.ask(q.TotalsQuery()) == expected.ask(q.TotalsQuery())
    assert store.search() == expected.search() == ["o-1", "#3", "#1", "#2"]


@pytest.mark.parametrize(
    ("status", "touch"),
    [
        (Status.PLACED, c.PayOrder("#1", 2_598, "EUR", "p")),
        (Status.PLACED, c.TryPayment("#1", "p")),
        (Status.PLACED, c.SetAddress("#1", "1 Street")),
        (Status.PAID, c.ShipOrder("#1")),
        (Status.PAID, c.SetAddress("#1", "1 Street")),
        (Status.DELIVERED, c.ReturnLines("#1", "r", [c.Wanted("JUG 01/W", 1)])),
    ],
)
def test_an_order_that_someone_has_touched_stays(status: Status, touch: c.SingleCommand) -> None:
    store, order = Store(3), replace(OLD, status=status)
    store.do(c.Batch([order, touch]))
    before = store.order("#1")
    assert isinstance(store.do(c.ReplaceOrder(NEW)), r.OrderInUse)
    assert store.do(c.ReplaceOrder(order)) == r.OrderImported("#1")
    assert store.order("#1") == before


def test_a_refused_replacement_keeps_the_order() -> None:
    store = Store(3)
    store.do(c.Batch([OLD, place("o-1"), replace(NEW, order="#2")]))
    before = store.ask(q.TotalsQuery())
    assert isinstance(store.do(c.ReplaceOrder(replace(NEW, order="o-1"))), r.OrderInUse)
    assert isinstance(store.do(c.ReplaceOrder(replace(NEW, lines=[]))), r.InvalidField)
    huge = replace(NEW, lines=[c.ImportedLine("JUG", 1, DAY_MINOR_MAX)])
    assert isinstance(store.do(c.ReplaceOrder(huge)), r.AmountTooLarge)
    assert store.ask(q.TotalsQuery()) == before
