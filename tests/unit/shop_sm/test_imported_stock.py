"""Imports of orders keep the stock right, in whichever order they come with a count."""

import datetime
import itertools
import random

import attrs
import pytest

from replog.cli.kit import ExitCode
from shop_sm import commands as c

from .conftest import Shop
from .memory_log import MemoryLog
from .shop_under_test import HOUR_MS, ShopUnderTest
from .test_import_commands import Import, run_import
from .test_import_doubts import COUNT, euro_shop, orders, shopify

__all__ = ["run_import"]

pytestmark = pytest.mark.slow

SKUS = ("mug", "cup")


@pytest.fixture
def log() -> MemoryLog:
    return MemoryLog(euro_shop())


def free_mugs(log: MemoryLog) -> int:
    assert log.shop.violations() == []
    mug = log.shop.product("mug")
    return mug.on_hand - mug.shortage


def marked_mugs(log: MemoryLog) -> tuple[int, bool]:
    return free_mugs(log), log.shop.product("mug").needs_count


@pytest.mark.parametrize(("counted", "committed"), [(10, 0), (10, 2), (10, 3), (10, 5), (1, 0)])
def test_a_count_and_open_orders_give_one_stock_in_any_order(
    log: MemoryLog, run_import: Import, counted: int, committed: int
) -> None:
    shipped = ("paid,2023-03-03", "pending,2023-03-03")
    steps = [
        ("product", f"sku,counted,committed\nmug,{counted},{committed}\n", *COUNT),
        ("order", orders("status,shipped", "paid,")),
        ("order", orders("status,shipped", "paid,", "unpaid,", "paid,", *shipped, "cancelled,")),
    ]
    for sequence in itertools.permutations(steps):
        log.shop = euro_shop()
        assert [run_import(*step).code for step in sequence] == [0, 0, 0]
        assert free_mugs(log) == counted - max(committed, 3)


def test_an_order_from_after_the_count_is_not_among_its_committed_units(log: MemoryLog, run_import: Import) -> None:
    run_import("product", "sku,counted,committed\nmug,10,2\n", *COUNT)
    run_import("order", orders("status", "paid").replace("2023-03-02", "2024-01-05"))
    assert free_mugs(log) == 7


def test_a_corrected_open_order_changes_a_counted_stock(log: MemoryLog, run_import: Import) -> None:
    run_import("product", "sku,counted\nmug,10\n", *COUNT)
    for goods, mugs, cups in [("mug,1", 9, 9), ("mug,3", 7, 9), ("cup,3", 10, 6)]:
        run_import("order", orders("status", "paid").replace("mug,1", goods), "--update")
        assert (free_mugs(log), log.shop.stock("cup")[0]) == (mugs, cups)
    assert log.shop.product("cup").needs_count  # its figure may be from before or after the edit


@pytest.mark.parametrize("is_counted", [False, True])
def test_an_update_restocks_a_cancelled_order_once(log: MemoryLog, run_import: Import, is_counted: bool) -> None:
    if is_counted:
        run_import("product", "sku,counted\nmug,10\n", *COUNT)
    for status in ("paid", "cancelled", "cancelled", "expired", "pending", "refund_due", "shipped"):
        assert run_import("order", orders("status", status), "--update").code == 0
        assert free_mugs(log) == (9 if status in ("paid", "pending", "shipped") else 10)


@pytest.mark.parametrize(
    ("cluster", "fulfilment", "line", "free"),
    [
        (16, "unfulfilled", "pending", 11),
        (16, "restocked", "restocked", 11),
        (16, "fulfilled", "fulfilled", 9),
    ],
)
def test_a_refund_restocks_only_goods_that_never_left(
    log: MemoryLog, run_import: Import, cluster: int, fulfilment: str, line: str, free: int
) -> None:
    log.shop = euro_shop(cluster)
    run_import("order", shopify("paid,unfulfilled,0,20,0,0,mug,Mug,2,10,pending"))
    refunded = shopify(f"refunded,{fulfilment},0,20,20,0,mug,Mug,2,10,{line}")
    assert [run_import("order", refunded, *options).code for options in (["--update"], [])] == [0, 0]
    assert free_mugs(log) == free


@pytest.mark.parametrize(("shipped", "stock"), [("no", (10, False)), ("yes", (9, True)), ("?", (9, True))])
def test_a_refund_restocks_only_goods_that_are_known_to_be_there(
    log: MemoryLog, run_import: Import, shipped: str, stock: tuple[int, bool]
) -> None:
    run_import("order", orders("status", "paid"))
    log.shop.wait(1_000)
    assert run_import("order", orders("status,shipped", f"refunded,{shipped}"), "--update").code == 0
    assert marked_mugs(log) == stock


def test_a_newer_stock_figure_may_include_the_cancelled_goods(log: MemoryLog, run_import: Import) -> None:
    run_import("order", orders("status", "paid"))
    log.shop.wait(1_000)
    run_import("product", "sku,name,price,stock\nmug,Mug,10,10\n", "--update")
    assert run_import("order", orders("status", "cancelled", "paid"), "--update").code == 0
    assert marked_mugs(log) == (10, True)
    run_import("product", "sku,counted\nmug,10\n", *COUNT)
    assert marked_mugs(log) == (9, False)


@pytest.mark.parametrize(
    ("placed", "shipped", "free"),
    [
        ("2023-03-02", "yes", None),
        ("2023-12-20", "2023-12-31", 10),
        ("2023-12-20", "2024-01-01 11:00 +0000", 10),
        ("2023-03-02", "2024-01-01T13:00Z", 9),
        ("2024-01-03", "yes", 9),
        ("2023-12-20", "2024-01-01 13:00", None),
        ("2023-12-20", "2024-01-01", None),
        ("2023-12-20", "yes", None),
        ("2023-03-02", "partly", None),
    ],
)
def test_an_order_that_arrives_shipped_takes_what_left_after_the_count(
    log: MemoryLog, run_import: Import, placed: str, shipped: str, free: int | None
) -> None:
    log.shop.wait(12 * HOUR_MS)
    run_import("product", "sku,counted\nmug,10\n", *COUNT)
    content = orders("status,shipped", f"paid,{shipped}").replace("2023-03-02", placed) + "2,2023-03-02,cup,1,5,paid,\n"
    assert run_import("order", content).code == 0
    assert marked_mugs(log) == ((9, True) if free is None else (free, False))


@pytest.mark.parametrize(
    ("placed", "zone", "stock"),
    [
        ("2024-01-01 09:00", None, (8, True)),
        ("2024-01-01 09:00 +0100", None, (8, False)),
        ("2024-01-01 09:00 +0000", None, (8, False)),
        ("2024-01-01T09:00Z", None, (8, False)),
        ("2024-01-02 09:00", None, (8, False)),
        ("2024-01-01 09:00", "Europe/Berlin", (8, False)),
        ("2024-01-01 09:00", "Australia/Sydney", (9, False)),
        ("2024-01-01 09:00 +0100", "Australia/Sydney", (8, False)),
        ("2024-01-01 01:00", "Europe/Berlin", (8, True)),
        ("2023-12-31 19:30", "America/New_York", (8, False)),
        ("2023-12-31", "America/New_York", (8, True)),
        ("2023-12-31", "Europe/Berlin", (9, False)),
    ],
)
def test_a_time_is_compared_with_the_stock_figure_in_its_zone(
    log: MemoryLog, run_import: Import, placed: str, zone: str | None, stock: tuple[int, bool]
) -> None:
    """The figure is from midnight UTC."""
    options = [f"--time-zone={zone}"] if zone else []
    assert run_import("order", orders("status", "paid").replace("2023-03-02", placed), *options).code == 0
    assert marked_mugs(log) == stock


def test_naming_the_zone_later_changes_no_order(run_import: Import) -> None:
    content = orders("status", "paid").replace("2023-03-02", "2024-01-01 00:30")
    run_import("order", content)
    assert run_import("order", content, "--time-zone=Europe/Berlin", "--json").fields["unchanged"] == 1


def test_an_export_does_not_turn_a_local_time_into_utc(log: MemoryLog, shop: Shop, run_import: Import) -> None:
    run_import("order", orders("status", "paid").replace("2023-03-02", "2024-01-01 09:00"))
    content = shop("order", "export").out
    log.shop = euro_shop()
    assert (run_import("order", content).code, marked_mugs(log)) == (0, (8, True))


def test_a_local_time_may_be_among_the_committed_units(log: MemoryLog, run_import: Import) -> None:
    run_import("product", "sku,counted,committed\nmug,10,1\n", *COUNT)
    run_import("order", orders("status", "paid").replace("2023-03-02", "2024-01-01 09:00"))
    assert marked_mugs(log) == (8, True)


def test_a_new_count_settles_shipments_on_both_sides_of_the_last(log: MemoryLog, run_import: Import) -> None:
    run_import("product", "sku,counted\nmug,10\n", *COUNT)
    rows = "1,2023-12-20,mug,1,5,2023-12-21\n1,2023-12-20,mug,2,5,2024-01-01T09:00Z\n"
    content = "order,date,sku,quantity,price,shipped\n" + rows
    assert (run_import("order", content).code, marked_mugs(log)) == (0, (7, True))
    log.shop.wait(12 * HOUR_MS)
    run_import("product", "sku,counted\nmug,8\n", "--counted-as=again")
    assert (run_import("order", content).code, marked_mugs(log)) == (0, (8, False))


def test_one_shipped_row_does_not_ship_a_cancelled_order(log: MemoryLog, run_import: Import) -> None:
    content = "order,date,sku,quantity,price,status,shipped\n1,2023-03-02,cup,1,5,{0},yes\n1,2023-03-02,mug,1,5,{0},\n"
    codes = [run_import("order", content.format(status), "--update").code for status in ("paid", "cancelled")]
    assert (codes, marked_mugs(log)) == ([0, 0], (9, True))


def test_a_new_count_outdates_what_left_after_the_last(log: MemoryLog, run_import: Import) -> None:
    run_import("product", "sku,counted\nmug,10\n", *COUNT)
    content = orders("status,shipped", "paid,2024-01-01T09:00Z")
    run_import("order", content)
    log.shop.wait(12 * HOUR_MS)
    run_import("product", "sku,counted\nmug,7\n", "--counted-as=again")
    assert (run_import("order", content.replace("mug", "cup"), "--update").code, free_mugs(log)) == (0, 7)


def test_an_order_from_after_the_last_stock_figure_can_be_cancelled(log: MemoryLog, run_import: Import) -> None:
    run_import("product", "sku,name,price,stock\nmug,Mug,10,12\n", "--update")
    for status, free in [("paid", 11), ("cancelled", 12)]:
        content = orders("status", status).replace("2023-03-02", "2024-01-05")
        assert (run_import("order", content, "--update").code, free_mugs(log)) == (0, free)


def test_a_refund_that_leaves_a_rest_restocks_goods_that_never_left(log: MemoryLog, run_import: Import) -> None:
    run_import("order", shopify("paid,unfulfilled,0,20,0,0,mug,Mug,2,10,pending"))
    refunded = shopify("refunded,unfulfilled,0,20,15,0,mug,Mug,2,10,pending")
    assert (run_import("order", refunded, "--update").code, free_mugs(log)) == (0, 11)


def test_sales_at_a_till_leave_at_their_own_time(log: MemoryLog, run_import: Import) -> None:
    run_import("product", "sku,counted\nmug,10\n", *COUNT)
    content = "order,date,sku,quantity,price\n1,2023-12-20,mug,1,5\n2,2024-01-02,mug,2,5\n"
    assert run_import("order", content, "--column=date=date", "--column=shipped=date").code == 0
    assert marked_mugs(log) == (8, False)


def test_shopifys_time_of_fulfilment_is_read(log: MemoryLog, run_import: Import) -> None:
    run_import("product", "sku,counted\nmug,10\n", *COUNT)
    content = shopify("paid,fulfilled,0,20,0,0,mug,Mug,2,10,fulfilled,2024-01-01 09:00:00 +0100")
    assert (run_import("order", content.replace("status\n", "status,Fulfilled at\n")).code, free_mugs(log)) == (0, 8)


@pytest.mark.parametrize(("sku", "stock"), [("", (10, False)), ("MUG", (8, True)), ("mug", (8, False))])
def test_a_misspelled_line_takes_its_goods_and_a_custom_one_takes_none(
    log: MemoryLog, run_import: Import, sku: str, stock: tuple[int, bool]
) -> None:
    run_import("product", "sku,counted\nmug,10\n", *COUNT)
    assert run_import("order", shopify(f"paid,,0,20,0,0,{sku},Beaker,2,10,")).code == 0
    assert marked_mugs(log) == stock


def test_a_stock_that_was_entered_by_hand_excludes_only_earlier_orders(log: MemoryLog, run_import: Import) -> None:
    log.shop = ShopUnderTest(version=4)
    log.shop.do(c.Batch([c.PutProduct("mug", "Mug", 100, "EUR"), c.AdjustStock("mug", 9, "first")]))
    log.shop.wait(72 * HOUR_MS)
    log.shop.do(c.AdjustStock("mug", 10, "delivery"))
    run_import("order", "order,date,sku,quantity,price\n1,2023-12-20,mug,1,5\n2,2024-01-02,mug,2,5\n")
    assert marked_mugs(log) == (17, False)


def test_cluster_version_16_refuses_only_the_orders_in_doubt(log: MemoryLog, run_import: Import) -> None:
    log.shop = euro_shop(16)
    done = run_import("order", "order,date,sku,quantity,price\n1,2024-01-01,mug,1,5\n2,2024-01-05,mug,2,5\n")
    assert (done.code, marked_mugs(log)) == (ExitCode.REFUSED, (7, False))


@attrs.define
class Line:
    sku: str
    units: int
    left_ms: int = 0


@attrs.define
class Order:
    placed_ms: int
    lines: list[Line]
    is_cancelled: bool = False

    @property
    def waiting(self) -> list[Line]:
        return [] if self.is_cancelled else [line for line in self.lines if not line.left_ms]


class Warehouse:
    """The shelves and the orders of an old shop that keeps selling. It knows nothing of the new shop's books."""

    def __init__(self, rng: random.Random, zone_hours: int) -> None:
        self.rng = rng
        self.zone = datetime.timezone(datetime.timedelta(hours=zone_hours))
        self.shelves = dict.fromkeys(SKUS, 50)
        self.orders: dict[str, Order] = {}

    def free(self, sku: str) -> int:
        waiting = (line for order in self.orders.values() for line in order.waiting)
        return self.shelves[sku] - sum(line.units for line in waiting if line.sku == sku)

    def step(self, now_ms: int, names: list[str]) -> None:
        """Take an order, or ship, cancel or reopen one of ``names``."""
        rng = self.rng
        if not names or rng.random() < 0.3:
            lines = [Line(sku, rng.randint(1, 4)) for sku in rng.sample(SKUS, rng.randint(1, 2))]
            self.orders[f"o{len(self.orders)}"] = Order(now_ms, lines)
            return
        order = self.orders[rng.choice(names)]
        if order.waiting and rng.random() < 0.6:
            line = rng.choice(order.waiting)
            line.left_ms = now_ms
            self.shelves[line.sku] -= line.units
        elif not any(line.left_ms for line in order.lines):
            order.is_cancelled = not order.is_cancelled

    def export(self, names: list[str], *, is_wrongly_shipped: bool = False) -> str:
        content = "order,date,sku,quantity,price,status,shipped\n"
        for name in names:
            order = self.orders[name]
            status = "cancelled" if order.is_cancelled else "shipped" if is_wrongly_shipped else "paid"
            for line in order.lines:
                shipped = self.time_text(line.left_ms) if line.left_ms else "no"
                content += f"{name},{self.time_text(order.placed_ms)},{line.sku},{line.units},5,{status},{shipped}\n"
        return content

    def time_text(self, at_ms: int) -> str:
        return datetime.datetime.fromtimestamp(at_ms / 1000, self.zone).isoformat()


@pytest.mark.parametrize("seed", range(12))
def test_the_stock_follows_a_warehouse(log: MemoryLog, shop: Shop, run_import: Import, seed: int) -> None:
    """Whenever all orders are imported as they are now, each product's free units are those of the warehouse."""
    rng = random.Random(seed)
    old = Warehouse(rng, zone_hours=seed % 2)
    log.shop = ShopUnderTest(version=4)
    movable: list[str] = []  # the orders that the new shop has not worked on

    def work_in_old_shop() -> None:
        for _ in range(rng.randint(0, 5)):
            log.shop.wait(61_000)
            known = len(old.orders)
            old.step(log.shop.now_ms, movable)
            movable.extend(list(old.orders)[known:])
        log.shop.wait(61_000)

    def import_and_compare() -> None:
        done = run_import("order", old.export(movable), "--update")
        assert done.code == 0, done.err
        for sku in SKUS:
            product = log.shop.product(sku)
            assert product.on_hand - product.shortage == old.free(sku)

    work_in_old_shop()
    figures = "".join(f"{sku},{sku},5,{old.free(sku)}\n" for sku in SKUS)
    assert run_import("product", "sku,name,price,stock\n" + figures).code == 0
    import_and_compare()
    for number in range(12):
        work_in_old_shop()
        if rng.random() < 0.4:  # the count meets orders that are outdated, or not imported yet
            sku = rng.choice(SKUS)
            old.shelves[sku] = max(old.shelves[sku] + rng.randint(-30, 20), 0)
            assert (
                run_import("product", f"sku,counted\n{sku},{old.shelves[sku]}\n", f"--counted-as=c{number}").code == 0
            )
            work_in_old_shop()
        if rng.random() < 0.3:
            continue
        import_and_compare()
        untouched = [name for name in movable if old.orders[name].waiting == old.orders[name].lines]
        if not untouched:
            continue
        name = rng.choice(untouched)
        action = rng.choice(["ship", "cancel", "mistake"])
        if action == "mistake":
            assert run_import("order", old.export([name], is_wrongly_shipped=True), "--update").code == 0
            import_and_compare()
        else:
            assert shop("order", action, name).code == 0
            movable.remove(name)
            for line in old.orders.pop(name).lines if action == "ship" else ():
                old.shelves[line.sku] -= line.units
            old.orders[name] = Order(0, [])
    import_and_compare()
    assert log.shop.violations() == []
