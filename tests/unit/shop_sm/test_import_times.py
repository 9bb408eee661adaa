"""Files leave times open. An import gives the warehouse's stock, or less of a product that it marks as one to count."""

import datetime
import random
from pathlib import Path

import attrs
import msgspec
import pytest

from replog.cli.kit import ExitCode
from shop_sm import commands as c
from shop_sm.answers import OrderAnswer
from shop_sm.queries import OrderQuery
from shop_sm.results import InvalidField, Refusal
from shop_sm.tools.csv_files import time_bounds
from shop_sm.tools.stock_movements import movements_of

from .conftest import CommandResult, Shop
from .memory_log import MemoryLog
from .shop_under_test import HOUR_MS, MONDAY_MS, ShopUnderTest
from .test_imported_stock import SKUS, Line, Order, Warehouse
from .test_tracked_orders import shop_rows

pytestmark = pytest.mark.slow

MINUTE_MS = 60_000
DAY_MS = 24 * HOUR_MS
SHOPIFY = (
    "Name,Created at,Financial Status,Fulfillment Status,Fulfilled at,Cancelled at,"
    "Lineitem sku,Lineitem quantity,Lineitem price\n"
)


@attrs.frozen
class Style:
    """How an old shop writes times. ``chars`` cuts off the zone at 19, and the time too at 10."""

    chars: int = 25
    dates_shipments: bool = True
    dates_cancellations: bool = True


EXACT = Style()


class Migration:
    """An old shop whose orders ship whole, the files that it exports, and the new shop that imports them."""

    def __init__(self, log: MemoryLog, shop: Shop, folder: Path) -> None:
        self.log = log
        self.old = Warehouse(random.Random(0), zone_hours=0)
        self.style = EXACT
        self.lines_max = 2
        self.saved_ms: dict[Path, int] = {}
        self.shop = shop
        self._folder = folder
        self._cancelled_ms: dict[str, int] = {}

    def place(self, *lines: Line) -> str:
        self.wait(MINUTE_MS)
        name = f"o{len(self.old.orders)}"
        self.old.orders[name] = Order(self.log.shop.now_ms, list(lines or [Line("mug", 2)]))
        return name

    def ship(self, name: str) -> None:
        self.wait(MINUTE_MS)
        for line in self.old.orders[name].lines:
            line.left_ms = self.log.shop.now_ms
            self.old.shelves[line.sku] -= line.units

    def cancel(self, name: str) -> None:
        self.wait(MINUTE_MS)
        self.old.orders[name].is_cancelled = True
        self._cancelled_ms[name] = self.log.shop.now_ms

    def wait(self, ms: int) -> None:
        self.log.shop.wait(ms)

    def save(self, content: str) -> Path:
        self.wait(1_000)
        path = self._folder / f"{len(self.saved_ms)}.csv"
        path.write_text(content)
        self.saved_ms[path] = self.log.shop.now_ms
        return path

    def copy(self, path: Path) -> Path:
        return self.save(path.read_text())

    def export_products(self) -> Path:
        return self.save("sku,name,price,stock\n" + "".join(f"{sku},{sku},5,{self.old.free(sku)}\n" for sku in SKUS))

    def export_orders(self, *names: str) -> Path:
        content = SHOPIFY
        for name in names or self.old.orders:
            order = self.old.orders[name]
            left_ms = order.lines[0].left_ms
            head = [
                name,
                self._time_text(order.placed_ms),
                "voided" if order.is_cancelled else "paid",
                "fulfilled" if left_ms else "unfulfilled",
                self._time_text(left_ms if self.style.dates_shipments else 0),
                self._time_text(self._cancelled_ms.get(name, 0) if self.style.dates_cancellations else 0),
            ]
            for line in order.lines:
                content += ",".join([*head, line.sku, str(line.units), "5\n"])
                head = [name, head[1], "", "", "", ""]
        return self.save(content)

    def _time_text(self, at_ms: int) -> str:
        return self.old.time_text(at_ms)[: self.style.chars] if at_ms else ""

    def run(self, noun: str, path: Path, *options: str) -> CommandResult:
        """Import a file, and check that a dry run predicts a refusal, and that a refusal writes nothing."""
        self.wait(1_000)
        before = shop_rows(self.log.shop)
        dry, done = (self.shop(noun, "import", path, "--currency=EUR", *options, *last) for last in (["--dry-run"], []))
        assert dry.code == done.code, done.err
        if done.code:
            assert (done.code, shop_rows(self.log.shop)) == (ExitCode.REFUSED, before), done.err
        return done

    def accept(self, noun: str, path: Path, *options: str) -> None:
        done = self.run(noun, path, *options)
        assert done.code == 0, done.err

    def count_sheet(self, *, with_committed: bool = False) -> Path:
        content = "sku,counted,committed\n"
        for sku, units in self.old.shelves.items():
            content += f"{sku},{units},{units - self.old.free(sku) if with_committed else 0}\n"
        return self.save(content)

    def count(self, *, with_committed: bool = False) -> None:
        sheet = self.count_sheet(with_committed=with_committed)
        self.accept("product", sheet, f"--counted-as=count-{len(self.saved_ms)}")

    def marked(self) -> list[str]:
        return [sku for sku in SKUS if self.log.shop.product(sku).needs_count]

    def check_stock(self, *, may_be_marked: bool = False) -> None:
        for sku in SKUS:
            product = self.log.shop.product(sku)
            lacking = self.old.free(sku) - (product.on_hand - product.shortage)
            assert lacking >= 0 if product.needs_count else lacking == 0, sku
        assert may_be_marked or self.marked() == []
        assert self.log.shop.violations() == []

    def marks_until_a_count(self, orders: Path) -> None:
        self.accept("order", orders, "--update")
        assert "mug" in self.marked()
        self.check_stock(may_be_marked=True)
        self.count()
        self.accept("order", orders, "--update")
        self.check_stock()


@pytest.fixture
def log() -> MemoryLog:
    return MemoryLog(ShopUnderTest(version=4))


@pytest.fixture
def move(log: MemoryLog, shop: Shop, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Migration:
    migration = Migration(log, shop, tmp_path)
    monkeypatch.setattr(time_bounds, "saved_ms", migration.saved_ms.__getitem__)
    return migration


@pytest.mark.parametrize("style", [EXACT, Style(19, dates_shipments=False, dates_cancellations=False)])
def test_files_that_are_imported_days_later_need_no_option(move: Migration, style: Style) -> None:
    move.style = style
    move.cancel(move.place())
    move.ship(move.place())
    waiting = move.place()
    products, orders = move.export_products(), move.export_orders()
    move.wait(DAY_MS)
    move.place()
    move.cancel(waiting)
    move.wait(DAY_MS)
    move.accept("product", products)
    move.accept("order", orders)
    move.accept("order", move.export_orders(), "--update")
    move.check_stock()


@pytest.mark.parametrize("nouns", [("product", "order"), ("order", "product")])
def test_an_order_between_an_export_and_its_copy_is_in_doubt(move: Migration, nouns: tuple[str, str]) -> None:
    move.place()
    files = {"product": move.export_products(), "order": move.export_orders()}
    move.place()
    for noun in nouns:
        move.accept(noun, move.copy(files[noun]))
    move.marks_until_a_count(move.export_orders())


def test_the_parts_of_one_export_import_in_any_order(move: Migration) -> None:
    names = [move.place() for _ in range(3)]
    parts = [move.export_orders(name) for name in names]
    move.accept("product", move.export_products())
    for part in parts:
        move.accept("order", part)
    move.check_stock()


@pytest.mark.parametrize("chars", [10, 19])
@pytest.mark.parametrize("is_placed_later", [False, True])
def test_a_date_without_a_zone_may_be_on_either_side(move: Migration, chars: int, is_placed_later: bool) -> None:
    move.style = Style(chars)
    move.place()
    move.accept("product", move.export_products())
    if is_placed_later:
        move.place()
    move.wait(2 * HOUR_MS)
    move.marks_until_a_count(move.export_orders())


@pytest.mark.parametrize("is_known", [False, True])
@pytest.mark.parametrize("is_cancelled_later", [False, True])
def test_only_a_cancellation_after_the_export_restocks(
    move: Migration, is_known: bool, is_cancelled_later: bool
) -> None:
    name = move.place()
    if is_known:
        move.accept("order", move.export_orders())
        move.accept("product", move.export_products())
    if not is_cancelled_later:
        move.cancel(name)
    move.accept("product", move.export_products(), "--update")
    if is_cancelled_later:
        move.cancel(name)
    move.accept("order", move.export_orders(), "--update")
    move.check_stock()


def test_a_cancellation_without_a_date_is_in_doubt_if_its_file_outlasts_the_figure(move: Migration) -> None:
    move.style = Style(dates_cancellations=False)
    move.cancel(move.place())
    move.accept("product", move.export_products())
    move.place(Line("cup", 1))
    move.marks_until_a_count(move.export_orders())


def test_a_cancellation_after_a_count_frees_its_committed_units(move: Migration) -> None:
    move.cancel(move.place())
    name = move.place()
    move.accept("product", move.export_products())
    move.count(with_committed=True)
    move.cancel(name)
    move.accept("order", move.export_orders())
    move.check_stock()


def test_goods_without_a_date_may_leave_after_any_time(move: Migration) -> None:
    move.style = Style(dates_shipments=False)
    name = move.place()
    move.accept("product", move.export_products())
    move.wait(90 * DAY_MS)
    move.count()
    move.ship(name)
    move.marks_until_a_count(move.export_orders())


def test_a_count_is_as_old_as_its_sheet(move: Migration) -> None:
    name = move.place()
    move.accept("product", move.export_products())
    sheet = move.save("sku,counted\nmug,50\n")
    move.ship(name)
    move.accept("product", sheet, "--counted-as=count")
    move.accept("order", move.export_orders())
    move.check_stock()


@pytest.mark.parametrize("is_correction", [False, True])
@pytest.mark.parametrize("line", [Line("mug", 5), Line("cup", 2)])
def test_other_goods_in_an_open_order_may_be_an_edit(move: Migration, line: Line, is_correction: bool) -> None:
    order = move.old.orders[move.place()]
    products, orders = move.export_products(), move.export_orders()
    order.lines = [line]
    move.accept("product", move.export_products() if is_correction else products)
    move.accept("order", orders)
    move.marks_until_a_count(move.export_orders())


def test_a_product_file_that_is_saved_again_does_not_hide_an_order(move: Migration) -> None:
    products = move.export_products()
    move.accept("product", products)
    move.place()
    move.accept("product", move.copy(products))
    move.marks_until_a_count(move.export_orders())


def test_a_figure_that_is_older_than_an_imported_order_is_refused(move: Migration) -> None:
    products = move.export_products()
    move.place()
    move.accept("order", move.export_orders())
    assert "export the products again" in move.run("product", products).err
    mug = c.PutProduct("mug", "mug", 500, "EUR")
    assert isinstance(move.log.shop.do(c.ImportDatedProduct(mug, stock=50, saved_ms=MONDAY_MS)), InvalidField)
    move.accept("product", products, "--column=stock=", "--column=ignore=stock")
    move.accept("product", move.export_products(), "--update")
    move.check_stock()


SHIP = [c.ShipOrder("here")]
MOVEMENTS: dict[str, tuple[list[c.Command], list[c.Command]]] = {
    "was shipped": ([], [*SHIP]),
    "for the order here": ([], [*SHIP, c.DeliverOrder("here")]),
    "came back": ([*SHIP], [c.ReturnLines("here", "back", [c.Wanted("mug", 1)])]),
    "under delivery": ([], [c.AdjustStock("mug", 5, "delivery")]),
    "under newer": ([], [c.CountStock("mug", -1, "newer", "Counted 49")]),
}


def sell_here(move: Migration) -> None:
    move.accept("product", move.export_products())
    order = c.PlaceOrder("here", "ann", [c.Wanted("mug", 2)])
    book(move, [c.RegisterCustomer("ann", "Ann"), order, c.PayOrder("here", 1_000, "EUR", "pay")])


def book(move: Migration, commands: list[c.Command]) -> None:
    for command in commands:
        move.wait(MINUTE_MS)
        assert not isinstance(move.log.shop.do(command), Refusal)


@pytest.mark.parametrize("cause", MOVEMENTS)
def test_a_count_is_refused_if_its_goods_have_moved_since(move: Migration, cause: str) -> None:
    earlier, later = MOVEMENTS[cause]
    sell_here(move)
    book(move, earlier)
    sheet, other = move.save("sku,counted\nmug,50\n"), move.save("sku,counted\ncup,7\n")
    book(move, later)
    assert cause in move.run("product", sheet, "--counted-as=count").err
    move.accept("product", other, "--counted-as=count")
    move.accept("product", move.save("sku,counted\nmug,48\n"), "--counted-as=count")


def test_orders_that_move_no_goods_leave_a_count_valid(move: Migration) -> None:
    sell_here(move)
    sheet = move.save("sku,counted\nmug,50\n")
    book(move, [c.CancelLines("here", "less", [c.Wanted("mug", 1)])])
    move.place()
    move.accept("order", move.export_orders())
    for reference in ("count", "again"):
        move.accept("product", sheet, f"--counted-as={reference}")
        assert move.log.shop.product("mug").on_hand == 47


def test_a_count_is_refused_if_the_old_shop_has_sold_and_shipped_since(move: Migration) -> None:
    move.accept("product", move.export_products())
    sheet = move.save("sku,counted\nmug,50\n")
    move.wait(DAY_MS)
    move.ship(move.place())
    move.accept("order", move.export_orders())
    assert "was shipped" in move.run("product", sheet, "--counted-as=count").err


@pytest.mark.parametrize(
    ("status", "cup_shipped"), [("paid", "yes"), ("paid", "no"), ("unpaid", "yes"), ("refunded", "yes")]
)
def test_an_imported_shipment_outdates_a_count_of_its_product(move: Migration, status: str, cup_shipped: str) -> None:
    placed = move.old.time_text(move.log.shop.now_ms)
    move.accept("product", move.export_products())
    sheet, other = move.save("sku,counted\nmug,50\n"), move.save("sku,counted\ncup,50\n")
    rows = [f"o,{placed},{sku},2,5,{status},{shipped}\n" for sku, shipped in (("mug", "yes"), ("cup", cup_shipped))]
    move.accept("order", move.save("order,date,sku,quantity,price,status,shipped\n" + "".join(rows)))
    assert "count it again" in move.run("product", sheet, "--counted-as=count").err
    assert bool(move.run("product", other, "--counted-as=count").code) == (cup_shipped == "yes")
    move.accept("product", move.save("sku,counted\nmug,48\n"), "--counted-as=count")


@pytest.mark.parametrize("is_dated", [False, True])
def test_a_shipment_before_the_sheet_leaves_a_count_valid(move: Migration, is_dated: bool) -> None:
    move.style = Style(dates_shipments=is_dated)
    move.ship(move.place())
    move.accept("product", move.export_products())
    earlier = move.export_orders()
    sheet = move.count_sheet()
    if not is_dated:
        move.accept("order", earlier)
    move.accept("order", move.save(earlier.read_text().replace(",5\n", ",6\n")), "--update")
    move.accept("product", sheet, "--counted-as=count")
    move.check_stock()


def test_an_imported_shipment_outdates_the_count_of_a_new_product(move: Migration) -> None:
    name = move.place()
    sheet = move.save("sku,name,price,counted\nmug,mug,5,50\n")
    move.ship(name)
    move.accept("order", move.export_orders())
    assert "count it again" in move.run("product", sheet, "--counted-as=count").err
    move.accept("product", move.save("sku,name,price,counted\nmug,mug,5,48\n"), "--counted-as=count")
    assert move.log.shop.product("mug").on_hand == 48


@pytest.mark.parametrize(("earlier", "later"), [("refunded,no", "yes"), ("paid,yes", "{now}")])
def test_a_corrected_shipment_outdates_a_count(move: Migration, earlier: str, later: str) -> None:
    placed = move.old.time_text(move.log.shop.now_ms)
    start = f"order,date,sku,quantity,price,status,shipped\no,{placed},mug,2"
    move.accept("product", move.export_products())
    move.accept("order", move.save(f"{start},5,{earlier}\n"))
    move.wait(DAY_MS)
    sheet = move.save("sku,counted\nmug,50\n")
    move.wait(MINUTE_MS)
    shipped = later.format(now=move.old.time_text(move.log.shop.now_ms))
    move.accept("order", move.save(f"{start},6,shipped,{shipped}\n"), "--update")
    assert "count it again" in move.run("product", sheet, "--counted-as=count").err
    move.accept("product", move.save("sku,counted\nmug,48\n"), "--counted-as=count")


def partly_shipped(move: Migration, status: str, *shipped: str) -> Path:
    """Save an order from Monday with one mug in each row."""
    placed = move.old.time_text(MONDAY_MS)
    rows = [f"o,{placed},mug,1,{price},{status},{cell}\n" for price, cell in enumerate(shipped, 5)]
    return move.save("order,date,sku,quantity,price,status,shipped\n" + "".join(rows))


def test_a_second_parcel_outdates_a_count(move: Migration) -> None:
    move.accept("product", move.export_products())
    move.accept("order", partly_shipped(move, "paid", "yes", "no"))
    sheet = move.save("sku,counted\nmug,49\n")
    move.accept("order", partly_shipped(move, "paid", "yes", "yes"), "--update")
    assert "count it again" in move.run("product", sheet, "--counted-as=count").err


def test_cancelling_the_rest_of_an_order_does_not_hide_its_parcel_from_a_count(move: Migration) -> None:
    move.accept("product", move.export_products())
    sheet = move.save("sku,counted\nmug,50\n")
    move.accept("order", partly_shipped(move, "paid", "yes", "no"))
    move.accept("order", partly_shipped(move, "cancelled", "no", "no"), "--update")
    assert "count it again" in move.run("product", sheet, "--counted-as=count").err


def test_an_order_from_before_cluster_version_16_left_after_it_was_placed(move: Migration) -> None:
    name = move.place()
    move.ship(name)
    move.accept("order", move.export_orders())
    answer = move.log.shop.ask(OrderQuery(name))
    assert isinstance(answer, OrderAnswer)
    order = msgspec.structs.replace(answer, left_by_ms={})
    assert "mug" in dict(movements_of(order, order.placed_ms - DAY_MS))
    assert not dict(movements_of(order, order.placed_ms))


@pytest.mark.parametrize(("sku", "may_be_mug"), [("", False), ("MUG", True), ("saucer", False)])
def test_a_shipment_with_an_unclear_sku_outdates_a_count(move: Migration, sku: str, may_be_mug: bool) -> None:
    placed = move.old.time_text(move.log.shop.now_ms)
    move.accept("product", move.export_products())
    sheet = move.save("sku,counted\nmug,50\n")
    headers = "Name,Created at,Financial Status,Fulfillment Status,Lineitem sku,Lineitem name,Lineitem quantity"
    move.accept("order", move.save(f"{headers},Lineitem price\n#1,{placed},paid,fulfilled,{sku},Gift,2,5\n"))
    outcome = move.run("product", sheet, "--counted-as=count")
    assert ("'Gift' may be this product" in outcome.err, bool(outcome.code)) == (may_be_mug, may_be_mug)
    move.accept("product", move.save("sku,counted\nmug,48\n"), "--counted-as=again")
    assert move.log.shop.product("mug").on_hand == 48


@pytest.mark.parametrize("second_order", ["#1", "#2"])
@pytest.mark.parametrize("names", [("mug", "Gift"), ("Gift", "mug")])
def test_each_name_of_a_shared_sku_can_outdate_a_count(
    move: Migration, names: tuple[str, str], second_order: str
) -> None:
    placed = move.old.time_text(move.log.shop.now_ms)
    move.accept("product", move.export_products())
    sheet = move.save("sku,counted\nmug,50\n")
    headers = "Name,Created at,Financial Status,Fulfillment Status,Lineitem sku,Lineitem name,Lineitem quantity"
    rows = (
        f"#1,{placed},paid,fulfilled,misc,{names[0]},2,5\n{second_order},{placed},paid,fulfilled,misc,{names[1]},2,6\n"
    )
    move.accept("order", move.save(f"{headers},Lineitem price\n{rows}"))
    assert "'mug' may be this product" in move.run("product", sheet, "--counted-as=count").err


def test_a_slow_clock_does_not_date_a_file_back(move: Migration, monkeypatch: pytest.MonkeyPatch) -> None:
    lag_ms = 10 * MINUTE_MS
    monkeypatch.setattr(time_bounds, "now_ms", lambda: move.log.shop.now_ms - lag_ms)
    monkeypatch.setattr(time_bounds, "saved_ms", lambda path: move.saved_ms[path] - lag_ms)
    name = move.place()
    move.accept("product", move.export_products())
    move.accept("order", move.export_orders())
    move.check_stock()
    book(move, [c.ShipOrder(name)])
    move.ship(name)
    move.count()
    move.check_stock()
    move.style = Style(dates_shipments=False)
    later = move.place()
    move.count()
    move.ship(later)
    move.accept("order", move.export_orders(later))
    assert move.marked() == ["mug"]


def test_a_fast_clock_does_not_hide_a_shipment(move: Migration, monkeypatch: pytest.MonkeyPatch) -> None:
    lead_ms = 10 * MINUTE_MS
    monkeypatch.setattr(time_bounds, "now_ms", lambda: move.log.shop.now_ms + lead_ms)
    monkeypatch.setattr(time_bounds, "saved_ms", lambda path: move.saved_ms[path] + lead_ms)
    sell_here(move)
    sheet = move.save("sku,counted\nmug,50\n")
    book(move, [*SHIP])
    assert "was shipped" in move.run("product", sheet, "--counted-as=count").err


def test_a_file_of_older_orders_does_not_make_an_outdated_figure_valid(move: Migration) -> None:
    older = move.place()
    products = move.export_products()
    newer = move.place()
    for name in (newer, older):
        move.accept("order", move.export_orders(name))
    assert "export the products again" in move.run("product", products).err


def test_a_later_export_may_add_products_to_a_shop_that_began_with_orders(move: Migration) -> None:
    move.place()
    move.accept("order", move.export_orders())
    move.accept("product", move.save("sku,name,price,stock\nmug,mug,5,48\n"))
    move.wait(DAY_MS)
    move.place(Line("cup", 1))
    move.accept("product", move.export_products())
    move.accept("order", move.export_orders())
    move.check_stock()


def work(move: Migration, rng: random.Random) -> None:
    """Let the old shop ship, cancel and take orders for minutes or for weeks."""
    for _ in range(rng.randint(0, 3)):
        for _ in range(rng.randint(0, 2)):
            move.wait(rng.choice([MINUTE_MS, 5 * HOUR_MS, 35 * DAY_MS]))
            if waiting := [name for name, order in move.old.orders.items() if order.waiting]:
                rng.choice([move.ship, move.cancel])(rng.choice(waiting))
        move.place(*(Line(sku, rng.randint(1, 3)) for sku in rng.sample(SKUS, rng.randint(1, move.lines_max))))


def test_a_first_parcel_may_have_left_before_a_count_that_precedes_the_last_one(move: Migration) -> None:
    name = move.place(Line("mug", 2), Line("cup", 1))
    move.accept("product", move.export_products())
    move.old.shelves["mug"] -= 2
    move.count()
    move.old.shelves["mug"] += 2  # ``ship`` takes both lines
    move.ship(name)
    move.marks_until_a_count(move.export_orders())


@pytest.mark.parametrize("seed", range(24))
def test_an_import_gives_the_warehouses_stock_or_marks_the_product(move: Migration, seed: int) -> None:
    """With exact times, nothing is marked. Only an outdated count is refused."""
    rng = random.Random(seed)
    move.old.zone = datetime.timezone(datetime.timedelta(hours=rng.choice([-12, -5, 0, 1, 14])))
    is_unambiguous = seed % 4 == 0
    if is_unambiguous:
        move.lines_max = 1  # the file dates only the last parcel of an order
    else:
        move.style = Style(rng.choice([10, 19, 25]), rng.random() < 0.5, rng.random() < 0.5)
    move.place()
    work(move, rng)
    products = move.export_products()
    if is_unambiguous or rng.random() < 0.5:
        work(move, rng)
    elif rng.random() < 0.5:  # both files wait for days, and are then copied to the new shop's machine
        orders = move.export_orders()
        work(move, rng)
        products = move.copy(products)
        move.accept("product", products)
        move.accept("order", orders)
    move.accept("product", products)
    for number in range(4):
        sheet = move.count_sheet() if rng.random() < 0.5 else None  # it is imported after the orders
        counted = dict(move.old.shelves)
        if sheet:
            work(move, rng)
        orders = move.export_orders()
        move.accept("order", orders, "--update")
        move.check_stock(may_be_marked=not is_unambiguous)
        if sheet:
            done = move.run("product", sheet, f"--counted-as=late-{number}")
            if done.code:
                assert "count it again" in done.err
                assert not (is_unambiguous and counted == move.old.shelves), done.err
                move.count()
            move.check_stock()
        if rng.random() < 0.3:
            move.place()
            move.count(with_committed=rng.random() < 0.5)
        work(move, rng)
