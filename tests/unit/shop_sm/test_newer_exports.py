"""A newer product export sets the stock, and an order import names the orders that its file lacks."""

import datetime
from typing import get_args

import pytest
from msgspec.structs import replace

from replog.apply.deploys import versions
from replog.cli.kit import ExitCode
from replog.errors import CommandFailed
from shop_sm import commands as c
from shop_sm import results as r
from shop_sm.limits import LOG_TIME_MS_MAX, NEWER_FIGURES
from shop_sm.model import keys
from shop_sm.order_status import Status
from shop_sm.queries import FigureEffectsQuery, OrderQuery, PendingGoodsQuery, decode_query
from shop_sm.shop import NEWEST_VERSION

from .conftest import CommandResult, Shop
from .exporting_shops import DAY_MS, MINUTE_MS, csv_text
from .memory_log import MemoryLog
from .shop_under_test import MONDAY_MS, ShopUnderTest
from .test_import_commands import Import, run_import
from .test_tracked_orders import shop_rows

__all__ = ["run_import"]

MUG = c.PutProduct("mug", "Mug", 1_000, "EUR")
FIGURE = c.ImportFigure(MUG, stock=20, saved_ms=MONDAY_MS)
NOTE = c.NoteOrder("101", MONDAY_MS, None)
slow = pytest.mark.slow


class Move:
    """Imports WooCommerce's files, each of which is exported a minute after the previous step."""

    def __init__(self, log: MemoryLog, run_import: Import) -> None:
        self.log = log
        self._run_import = run_import
        self._dates: dict[str, str] = {}

    def now(self) -> str:
        self.log.shop.wait(2 * MINUTE_MS)
        return datetime.datetime.fromtimestamp(self.log.shop.now_ms // 1_000, datetime.UTC).strftime("%Y-%m-%d %H:%M")

    def run(self, noun: str, content: str, *options: str, as_of: str = "") -> CommandResult:
        as_of = as_of or self.now()
        return self._run_import(noun, content, "--currency=EUR", "--time-zone=UTC", f"--as-of={as_of}", *options)

    def products(self, *options: str, price: int = 10, as_of: str = "", **figures: int) -> CommandResult:
        rows = [
            {"ID": sku, "Type": "simple", "SKU": sku, "Name": sku.title(), "Stock": units, "Sale price": "",
             "Regular price": price}
            for sku, units in figures.items()
        ]  # fmt: skip
        done = self.run("product", csv_text(rows), "--update", *options, as_of=as_of)
        assert done.code == 0, done.err
        return done

    def place(self, *names: str) -> None:
        """Date orders for 2 mugs each."""
        for name in names:
            self._dates[name] = self.now()

    def orders(self, *options: str, sku: str = "mug", **statuses: str) -> CommandResult:
        rows = [
            {"Order Number": name, "Order Status": status, "Order Date": self._dates[name], "SKU": sku,
             "Quantity (- Refund)": 2, "Item Cost": 10}
            for name, status in statuses.items()
        ]  # fmt: skip
        done = self.run("order", csv_text(rows), "--update", "--skip-changed", *options)
        assert done.code == 0, done.err
        return done

    def do(self, *commands: c.Command) -> None:
        for command in commands:
            self.now()
            assert not isinstance(self.log.shop.do(command), r.Refusal)

    def stock(self, sku: str = "mug") -> tuple[int, bool]:
        assert self.log.shop.violations() == []
        product = self.log.shop.product(sku)
        return product.on_hand - product.shortage, product.needs_count


@pytest.fixture
def log() -> MemoryLog:
    return MemoryLog(ShopUnderTest(version=NEWEST_VERSION))


@pytest.fixture
def move(log: MemoryLog, run_import: Import) -> Move:
    return Move(log, run_import)


def test_the_new_commands_are_malformed_below_their_cluster_version() -> None:
    assert {type(FIGURE), type(NOTE)} == set(get_args(c.FigureCommand))
    assert NEWER_FIGURES == versions.NEWER_FIGURES
    shop = ShopUnderTest(version=NEWEST_VERSION, cluster=NEWER_FIGURES - 1)
    for command in (FIGURE, NOTE):
        for sent in (command, c.Batch([c.OpenFeed(), command]), c.Once("ann", "key", bytes(16), command)):
            assert shop.do(sent) == r.Malformed()
            assert r.explained(sent, r.Malformed()) == r.NeedsFinalize()
    assert shop_rows(shop) == {}


@pytest.mark.parametrize("cluster", [NEWER_FIGURES - 1, NEWER_FIGURES])
def test_an_older_cluster_version_keeps_no_note_of_a_pending_order(cluster: int) -> None:
    shop = ShopUnderTest(version=NEWEST_VERSION, cluster=cluster)
    times = c.OrderTimes((MONDAY_MS, LOG_TIME_MS_MAX), None, MONDAY_MS, MONDAY_MS)
    lines = [c.ImportedLine("mug", 2, 1_000)]
    order = c.ImportDetailedOrder("a", "", lines, "EUR", MONDAY_MS, status=Status.PLACED, times=times)
    assert shop.do(order) == r.OrderImported("a")
    assert (keys.order_note("a") in shop_rows(shop)) == (cluster == NEWER_FIGURES)


@pytest.mark.parametrize(
    "command", [replace(FIGURE, pending_units=-1), replace(FIGURE, stock=2**62), NOTE, replace(NOTE, order="x" * 600)]
)
def test_an_invalid_command_changes_nothing(command: c.Command) -> None:
    shop = ShopUnderTest(version=NEWEST_VERSION)
    shop.do(MUG)
    before = shop_rows(shop)
    assert isinstance(shop.do(command), r.InvalidField | r.UnknownOrder)
    assert shop_rows(shop) == before


@slow
def test_a_newer_figure_excludes_this_shops_own_orders(move: Move) -> None:
    move.products(mug=20)
    move.place("a")
    move.orders(a="Processing")
    move.do(c.RegisterCustomer("ann", "Ann"), c.PlaceOrder("here", "ann", [c.Wanted("mug", 3)]))
    before = shop_rows(move.log.shop)
    assert "3 of mug" in move.products("--dry-run", mug=48).err
    assert shop_rows(move.log.shop) == before
    assert "3 of mug" in move.products(mug=48).err
    assert move.stock() == (45, False)
    move.do(c.PayOrder("here", 3_000, "EUR", "pay"), c.ShipOrder("here"))
    move.products(mug=1)
    assert move.stock() == (-2, False)


@slow
def test_the_second_product_export_of_day_one_clears_the_marks(move: Move) -> None:
    move.place("a")
    first = move.now()
    move.products(mug=20, as_of=first)
    move.orders(a="Processing")
    assert "export the products again" in move.products(mug=20, as_of=first).err
    assert move.stock() == (18, True)
    move.products(mug=20)
    assert move.stock() == (20, False)


@slow
@pytest.mark.parametrize(
    "command", [c.AdjustStock("mug", 5, "unpaid-bill"), c.CountStock("mug", 5, "count"), c.MarkToCount("mug", "x", 5)]
)
def test_a_product_that_was_adjusted_here_keeps_its_stock(move: Move, command: c.Command) -> None:
    move.products(mug=20, cup=20)
    move.do(command)
    before = move.stock()
    done = move.products(mug=30, cup=30, price=12)
    assert (move.stock(), move.stock("cup"), move.log.shop.product("mug").price_minor) == (before, (30, False), 1_200)
    assert "mug: the stock is skipped" in done.err


@slow
def test_what_a_client_of_the_previous_release_has_imported_is_no_adjustment(move: Move) -> None:
    move.place("a")
    move.do(c.ImportDatedProduct(MUG, stock=20, saved_ms=MONDAY_MS), c.MarkToCount("mug", f"unpaid-{MONDAY_MS}", 2))
    move.products(mug=20)
    assert move.stock() == (18, True)  # no import has watched that figure for later orders
    move.products(mug=30)
    assert move.stock() == (30, False)


@slow
def test_only_a_pending_order_is_subtracted_from_woocommerces_figure(move: Move) -> None:
    move.place("a", "b")
    move.orders(a="Pending payment", b="On hold")
    assert "2 of mug" in move.products(mug=20).err
    assert move.stock() == (18, False)
    move.orders(a="On hold", b="On hold")  # both are still unpaid here
    move.products(mug=18)
    assert move.stock() == (18, False)


@slow
def test_the_shops_own_order_export_does_not_end_a_pending_order(move: Move, shop: Shop) -> None:
    move.place("a")
    move.orders(a="Pending payment")
    assert move.run("order", shop("order", "export").out, "--update").code == 0
    move.products(mug=20)
    assert move.stock() == (18, False)


@slow
def test_a_pending_order_that_is_paid_here_stays_taken(move: Move) -> None:
    move.place("a")
    move.orders(a="Pending payment")
    move.products(mug=20)
    move.do(c.PayOrder("a", 2_000, "EUR", "pay"), c.ShipOrder("a"))
    for status, figure in (("Pending payment", 30), ("Cancelled", 30), ("Completed", 28)):
        move.orders(a=status)
        move.products(mug=figure)
        assert move.stock() == (28, False)


@slow
def test_a_pending_order_that_is_cancelled_here_is_no_longer_subtracted(move: Move) -> None:
    move.place("a")
    move.orders(a="Pending payment")
    move.products(mug=20)
    move.do(c.CancelOrder("a"))
    move.products(mug=30)
    assert move.stock() == (30, False)


@slow
@pytest.mark.parametrize("cause", ["old order file", "misspelled SKU", "previous release"])
def test_goods_that_may_be_pending_stay_taken_and_marked(move: Move, cause: str) -> None:
    move.place("a")
    if cause == "previous release":
        move.do(c.ImportOrder("a", "", [c.ImportedLine("mug", 2, 1_000)], "EUR", MONDAY_MS, status=Status.PLACED))
    else:
        move.orders(a="Pending payment", sku="MUG" if cause == "misspelled SKU" else "mug")
    if cause == "old order file":
        move.log.shop.wait(DAY_MS)
    move.products(mug=20)
    assert move.stock() == (18, True)


@slow
@pytest.mark.parametrize("is_pending_at_first", [False, True])
@pytest.mark.parametrize("status", ["Processing", "On hold"])
def test_an_export_that_is_saved_again_does_not_undo_an_order(
    move: Move, is_pending_at_first: bool, status: str
) -> None:
    if is_pending_at_first:
        move.place("a")
        move.orders(a="Pending payment")
    move.products(mug=20)
    if not is_pending_at_first:
        move.place("a")
    move.orders(a=status)
    assert "saved again" in move.products(mug=20, price=12).err
    assert (move.stock(), move.log.shop.product("mug").price_minor) == ((18, True), 1_200)
    move.products(mug=18)
    assert move.stock() == (18, False)


@slow
@pytest.mark.parametrize(
    ("edit", "cups_later"), [({"price": 12}, 20), ({"price": 12}, 19), ({"cup": 50}, 19), ({"jug": 5}, 20)], ids=str
)
def test_an_edited_export_does_not_settle_an_undated_payment(move: Move, edit: dict[str, int], cups_later: int) -> None:
    figures = {"mug": 20, "cup": 20}
    move.place("a")
    move.products(**figures)
    move.orders(a="Processing")  # it may have been pending at the export
    for _ in range(2):
        assert "saved again" in move.products(**figures | edit).err
        assert move.stock() == (18, True)
    move.products(mug=20, cup=cups_later)
    assert move.stock() == (20, False)


@slow
@pytest.mark.parametrize(("is_paid_later", "stock"), [(True, (18, True)), (False, (20, False))])
def test_a_payment_that_is_dated_after_the_export_keeps_its_goods_taken(
    move: Move, is_paid_later: bool, stock: tuple[int, bool]
) -> None:
    placed, paid = move.now(), move.now()
    move.products(mug=20)
    if is_paid_later:
        paid = move.now()
    row = {
        "Order Number": "a", "Order Status": "Processing", "Order Date": placed, "Paid Date": paid, "SKU": "mug",
        "Quantity (- Refund)": 2, "Item Cost": 10,
    }  # fmt: skip
    assert move.run("order", csv_text([row])).code == 0
    move.products(mug=20, price=12)
    assert move.stock() == stock


@slow
@pytest.mark.parametrize(("newer", "lower"), [(15, 15), (50, 20)])
def test_an_even_older_export_leaves_the_lower_stock(move: Move, newer: int, lower: int) -> None:
    move.products(mug=20)
    move.products(mug=newer)
    move.products(mug=20)
    assert move.stock() == (lower, True)
    move.products(mug=newer)
    assert move.stock() == (newer, False)


@slow
def test_a_new_export_may_return_to_an_earlier_figure(move: Move) -> None:
    for mugs, others in ((20, 9), (15, 8), (20, 7)):
        move.products(mug=mugs, cup=others, jug=others)
    assert move.stock() == (20, False)


@slow
def test_an_export_that_looks_old_clears_no_mark(move: Move) -> None:
    move.place("a")
    move.products(mug=20, cup=20)
    move.orders(a="Processing")  # it may have been pending at the export
    move.place("b")
    move.orders(b="Processing", sku="cup")
    move.products(mug=20, cup=20)
    assert (move.stock(), move.stock("cup")) == ((18, True), (18, True))


@slow
def test_an_older_file_is_skipped(move: Move) -> None:
    earlier = move.now()
    move.products(mug=20)
    assert "skipped" in move.products(mug=30, as_of=earlier).err
    assert move.stock() == (20, False)


@slow
@pytest.mark.parametrize("newer", [5, 48])
def test_the_shops_own_export_never_resets_a_stock(move: Move, shop: Shop, newer: int) -> None:
    move.products(mug=20)
    edited = shop("product", "export").out.replace("10.00", "12.00").replace(",20,", ",21,")
    move.products(mug=newer)
    move.do(c.MarkToCount("mug", "doubt"))
    done = move.run("product", edited, "--update")
    assert (done.code, "mug: the stock is skipped" in done.err) == (0, True)
    assert (move.stock(), move.log.shop.product("mug").price_minor) == ((newer, True), 1_200)


@slow
def test_a_figure_that_replaces_a_return_in_this_shop_marks_the_product(move: Move) -> None:
    move.place("a")
    move.orders(a="Completed")
    move.products(mug=20)
    move.do(c.ReturnLines("a", "back", [c.Wanted("mug", 1)]))
    assert "restock them in the old shop" in move.products(mug=20).err
    assert move.stock() == (20, True)
    move.products(mug=21)
    assert move.stock() == (21, False)


@slow
def test_an_import_names_the_orders_within_its_dates_that_it_lacks(move: Move) -> None:
    move.place("early", "a", "open", "done", "closed", "b", "late")
    finished = dict.fromkeys(("early", "a", "done", "b", "late"), "Completed")
    move.orders(**finished, open="Processing", closed="Cancelled")
    move.do(MUG, c.AdjustStock("mug", 1, "d"), c.RegisterCustomer("ann", "Ann"))
    move.do(c.PlaceOrder("here", "ann", [c.Wanted("mug", 1)]))
    move.place("new")
    for options in (["--dry-run"], []):
        done = move.orders("--json", *options, a="Completed", b="Completed")
        assert done.fields["missing"] == ["open", "done"]
    done = move.orders(late="Completed", new="Cancelled")
    assert ("lacks" in done.err, "select all order statuses" in done.err) == (False, False)


@slow
@pytest.mark.parametrize(("figure", "stock"), [(None, (22, False)), (22, (22, True))])
def test_cancelling_a_missing_order_restocks_its_goods_once(
    move: Move, figure: int | None, stock: tuple[int, bool]
) -> None:
    move.products(mug=24)
    move.place("a", "b")
    move.orders(a="Completed", b="Processing")
    done = move.orders(a="Completed")
    assert "dates: b;" in done.err
    assert "select all order statuses" in done.err
    if figure is not None:
        move.products(mug=figure)
    move.do(c.CancelOrder("b"))
    assert move.stock() == stock
    move.products(mug=22)
    assert move.stock() == (22, False)


@slow
def test_a_round_with_all_statuses_settles_a_missing_order(move: Move) -> None:
    move.products(mug=24)
    move.place("a", "b")
    move.orders(a="Completed", b="Processing")
    for _ in range(2):
        move.orders(a="Completed")
        move.products(mug=22)
    move.orders(a="Completed", b="Cancelled")
    move.products(mug=22)
    assert (move.stock(), move.log.shop.ask(OrderQuery("b")).status) == ((22, False), Status.CANCELLED)


@slow
@pytest.mark.parametrize(("cost", "quantity", "total"), [("9.00", 2, "19.80"), ("9.33", 3, "30.80")])
def test_woocommerces_default_columns_have_prices_after_the_coupon(
    move: Move, cost: str, quantity: int, total: str
) -> None:
    tax = f"{float(total) / 11:.2f}"
    row = {
        "Order Number": 101, "Order Status": "Completed", "Order Date": move.now(), "Cart Discount Amount": "2.00",
        "Cart Discount Amount(inc. tax)": "2.20", "Order Total Amount": total, "Order Total Tax Amount": tax,
        "SKU": "mug", "Quantity (- Refund)": quantity, "Item Cost": cost, "Coupon Code": "ten",
        "Discount Amount": "2.00", "Discount Amount Tax": "0.20",
    }  # fmt: skip
    done = move.run("order", csv_text([row]))
    assert (done.code, "do not add up" in done.err) == (0, False)
    assert move.log.shop.ask(OrderQuery("101")).total_minor == round(float(total) * 100)


@slow
@pytest.mark.parametrize("has_old_leader", [False, True])
def test_newer_figures_wait_for_the_upgrade_of_the_nodes(
    move: Move, monkeypatch: pytest.MonkeyPatch, has_old_leader: bool
) -> None:
    async def query(self: MemoryLog, request: bytes, *, known=MemoryLog.query, **options: object) -> bytes:
        if has_old_leader and isinstance(decode_query(request), FigureEffectsQuery | PendingGoodsQuery):
            raise CommandFailed("ValidationError")
        return await known(self, request, **options)

    monkeypatch.setattr(MemoryLog, "query", query)
    move.log.shop = ShopUnderTest(version=NEWEST_VERSION, cluster=NEWER_FIGURES - 1)
    content = "sku,name,price,stock\nmug,Mug,10,20\n"
    assert (move.run("product", content).code, move.stock()) == (0, (20, False))
    newer = content.replace("10,20", "12,30")
    done = move.run("product", newer, "--update")
    assert (done.code, "upgrade" in done.err) == (ExitCode.REFUSED, True)
    assert (move.run("product", newer, "--update", "--column=stock=").code, move.stock()) == (0, (20, False))
    move.place("a")
    for _ in range(2):
        move.orders(a="Pending payment")
