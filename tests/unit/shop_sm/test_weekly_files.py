"""The files of a merchant's routine: their times, WooCommerce's orders, price lists and typed rows."""

import os
import shutil
from pathlib import Path

import pytest

from replog.cli.kit import ExitCode
from replog.errors import Unavailable
from shop_sm.queries import OrderQuery
from shop_sm.tools.concurrent_requests import Sender

from .conftest import CommandResult, Shop
from .memory_log import MemoryLog
from .shop_under_test import HOUR_MS, MONDAY_MS, ShopUnderTest
from .test_import_commands import Import, exported, run_import
from .test_import_doubts import advised, euro_shop, sales, shopify
from .test_imported_stock import marked_mugs

__all__ = ["run_import"]

pytestmark = pytest.mark.slow

MUGS = "sku,name,price,stock,currency\nmug,Mug,10,20,EUR\n"
WOO_MUGS = "ID,Type,SKU,Name,Stock,Sale price,Regular price\n11,simple,mug,Mug,20,,10\n"


@pytest.fixture
def log() -> MemoryLog:
    return MemoryLog(euro_shop())


def woo_order(status: str, date: str = "2023-12-29 10:00") -> str:
    return f"Order Number,Order Status,Order Date,SKU,Quantity,Unit Price\n501,{status},{date},mug,2,10\n"


def empty_shop() -> ShopUnderTest:
    shop = ShopUnderTest(version=4)
    shop.wait(48 * HOUR_MS)
    return shop


def test_a_file_that_was_moved_or_copied_keeps_its_time(
    log: MemoryLog, shop: Shop, run_import: Import, tmp_path: Path
) -> None:
    download = tmp_path / "download.csv"
    download.write_text(MUGS)
    os.utime(download, ns=(MONDAY_MS * 10**6,) * 2)
    for path in (shutil.copy2(download, tmp_path / "copy.csv"), download.rename(tmp_path / "moved.csv")):
        log.shop = empty_shop()
        assert "2024-01-01 00:00:00+00:00" in shop("product", "import", path, "--time-zone=UTC").err
        run_import("order", woo_order("Processing", "2024-01-01T12:00Z"))
        assert marked_mugs(log) == (18, False)


@pytest.mark.parametrize(
    ("options", "free"),
    [
        (["--as-of=2024-01-01T11:00Z"], 18),
        (["--as-of=2024-01-01 14:00+00:00"], 20),
        (["--as-of=2024-01-01 14:00", "--time-zone=Asia/Tokyo"], 18),
    ],
)
def test_as_of_states_the_time_of_a_figure(log: MemoryLog, run_import: Import, options: list[str], free: int) -> None:
    log.shop = empty_shop()
    assert run_import("product", MUGS, *options).code == 0
    run_import("order", woo_order("paid", "2024-01-01T12:00Z"))
    assert marked_mugs(log) == (free, False)


@pytest.mark.parametrize(
    "option", ["--as-of=2024-01-01", "--as-of=noon", "--as-of=2999-01-01 10:00", "--as-of=", "--time-zone=Berlin"]
)
@pytest.mark.parametrize(("noun", "content"), [("product", MUGS), ("order", woo_order("Processing"))])
def test_an_unclear_time_is_refused(log: MemoryLog, run_import: Import, noun: str, content: str, option: str) -> None:
    done = run_import(noun, content, option)
    assert (done.code, option.partition("=")[0] in done.err, log.submitted) == (ExitCode.USAGE, True, 0)


@pytest.mark.parametrize("status", ["Pending payment", "wc-pending", "pending", "Zahlung ausstehend"])
@pytest.mark.parametrize("orders_first", [False, True])
@pytest.mark.parametrize(("outcome", "free"), [("Cancelled", 20), ("Failed", 20), ("Processing", 18)])
def test_woocommerce_has_not_subtracted_a_pending_order(
    log: MemoryLog, run_import: Import, status: str, orders_first: bool, outcome: str, free: int
) -> None:
    log.shop = empty_shop()
    steps = [("product", WOO_MUGS, "--as-of=2024-01-02T00:00Z"), ("order", woo_order(status))]
    for step in reversed(steps) if orders_first else steps:
        assert run_import(*step, "--currency=EUR").code == 0
    is_marked = status == "pending"
    assert marked_mugs(log) == (18, is_marked)
    assert run_import("order", woo_order(outcome), "--update").code == 0
    assert marked_mugs(log) == (free, is_marked)


def test_an_interrupted_product_import_leaves_no_pending_goods_on_sale(
    log: MemoryLog, run_import: Import, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def run_and_fail(*arguments, run=Sender.run):
        await run(*arguments)
        raise Unavailable("no leader")

    log.shop = empty_shop()
    assert run_import("order", woo_order("Pending payment"), "--currency=EUR").code == 0
    products = ("product", WOO_MUGS, "--as-of=2024-01-02T00:00Z", "--currency=EUR")
    with monkeypatch.context() as patch:
        patch.setattr(Sender, "run", run_and_fail)
        assert run_import(*products).code != 0
    assert (run_import(*products).code, marked_mugs(log)) == (0, (18, False))


@pytest.mark.parametrize(("as_of", "stock"), [("00:00", (18, False)), ("01:00", (18, True)), ("02:00", (20, False))])
def test_a_time_in_the_repeated_hour_of_autumn_may_be_either(
    log: MemoryLog, run_import: Import, as_of: str, stock: tuple[int, bool]
) -> None:
    """On that day, 02:30 in Berlin was both 00:30 and 01:30 UTC."""
    log.shop = empty_shop()
    run_import("product", MUGS, f"--as-of=2023-10-29T{as_of}Z")
    assert run_import("order", woo_order("delivered", "2023-10-29 02:30"), "--time-zone=Europe/Berlin").code == 0
    assert marked_mugs(log) == stock


@pytest.mark.parametrize(
    ("status", "date", "stock"),
    [
        ("Draft", "2023-12-29 10:00", (9, False)),
        ("Failed", "2022-12-29 10:00", (9, False)),
        ("Failed", "2023-12-29 10:00", (9, True)),  # it may have been on hold
        ("Cancelled", "2022-12-29 10:00", (9, False)),
        ("Cancelled", "2023-12-29 10:00", (9, True)),
        ("paid", "2023-12-31T22:30Z", (9, False)),
        ("Processing", "2023-12-31T22:30Z", (7, True)),
        ("Processing", "2023-12-31T23:30Z", (7, True)),
    ],
)
def test_an_earlier_order_marks_only_if_it_may_have_changed_since_the_figure(
    log: MemoryLog, run_import: Import, status: str, date: str, stock: tuple[int, bool]
) -> None:
    done = run_import("order", woo_order(status, date))
    assert (done.code, marked_mugs(log), "to count" in done.out) == (0, stock, stock[1])


BEFORE = "2024-01-01T10:00Z"
AFTER = "2024-01-02T00:02Z"
MINUTES_LATER = "2024-01-02T00:05Z"
A_DAY_LATER = "2024-01-02T23:00Z"


def dated_order(status: str, dates: dict[str, str], placed: str = "2023-12-29T10:00Z") -> str:
    cells = {"Order Number": "501", "Order Status": status, "Order Date": placed, **dates}
    cells |= {"SKU": "mug", "Quantity (- Refund)": "2", "Item Cost": "10"}
    return f"{','.join(cells)}\n{','.join(cells.values())}\n"


def import_after_products(log: MemoryLog, run_import: Import, orders: str, *options: str) -> CommandResult:
    log.shop = empty_shop()
    assert run_import("product", WOO_MUGS, "--as-of=2024-01-02T00:00Z", "--currency=EUR").code == 0
    done = run_import("order", orders, *options)
    assert done.code == 0, done.err
    return done


@pytest.mark.parametrize(
    ("status", "dates", "saved", "stock"),
    [
        ("Processing", {}, "2024-01-01T23:55Z", (20, False)),
        ("Processing", {}, MINUTES_LATER, (18, True)),
        ("Processing", {"Paid Date": BEFORE}, A_DAY_LATER, (20, False)),
        ("Processing", {"Paid Date": AFTER}, MINUTES_LATER, (18, True)),
        ("Processing", {"Modification Date": BEFORE}, A_DAY_LATER, (20, False)),
        ("Processing", {"Date of first refund": BEFORE}, A_DAY_LATER, (20, False)),
        ("On hold", {"Paid Date": ""}, A_DAY_LATER, (18, True)),
        ("On hold", {"Paid Date": "", "Modification Date": BEFORE}, A_DAY_LATER, (20, False)),
        ("Packed", {}, A_DAY_LATER, (18, True)),
        ("Refunded", {}, A_DAY_LATER, (18, True)),
        ("Completed", {}, MINUTES_LATER, (20, False)),
        ("Completed", {}, A_DAY_LATER, (18, True)),
        ("Completed", {"Completed Date": BEFORE, "Modification Date": AFTER}, A_DAY_LATER, (20, False)),
        ("Completed", {"Completed Date": AFTER}, MINUTES_LATER, (18, True)),
        ("Completed", {"Completed Date": AFTER, "Paid Date": BEFORE}, A_DAY_LATER, (20, False)),
        ("Pending payment", {"Shipped": BEFORE}, A_DAY_LATER, (18, True)),
    ],
)
def test_an_order_takes_its_goods_if_it_may_have_been_pending_at_the_products_export(
    log: MemoryLog, run_import: Import, status: str, dates: dict[str, str], saved: str, stock: tuple[int, bool]
) -> None:
    import_after_products(log, run_import, dated_order(status, dates), f"--as-of={saved}", "--status=Packed=paid")
    assert marked_mugs(log) == stock


@pytest.mark.parametrize(
    ("status", "dates", "stock"),
    [
        ("Completed", {"Completed Date": "2021-03-04T10:00Z"}, (20, False)),
        ("Completed", {}, (20, False)),
        ("Completed", {"Completed Date": AFTER}, (18, True)),
        ("Processing", {}, (18, True)),
    ],
)
def test_an_order_of_years_ago_takes_no_goods_unless_it_was_still_open(
    log: MemoryLog, run_import: Import, status: str, dates: dict[str, str], stock: tuple[int, bool]
) -> None:
    import_after_products(log, run_import, dated_order(status, dates, placed="2021-03-01T10:00Z"))
    assert marked_mugs(log) == stock


def test_an_order_of_a_minute_before_the_products_export_may_have_been_completed_after_it(
    log: MemoryLog, run_import: Import
) -> None:
    orders = dated_order("Completed", {}, placed="2024-01-01T23:59Z")
    import_after_products(log, run_import, orders, f"--as-of={MINUTES_LATER}")
    assert marked_mugs(log) == (18, True)


def test_a_status_typed_into_the_shops_own_export_is_not_taken_for_woocommerces(
    log: MemoryLog, shop: Shop, run_import: Import
) -> None:
    import_after_products(log, run_import, dated_order("Processing", {}))
    edited = shop("order", "export").out.replace(",paid,", ",processing,")
    assert ",processing," in edited
    done = import_after_products(log, run_import, edited)
    assert (marked_mugs(log), "Paid Date" in done.err) == ((20, False), False)


@pytest.mark.parametrize("dates", [{}, {"Completed Date": AFTER}, {"Paid Date": BEFORE}])
def test_a_file_without_dates_of_payment_is_advised_to_have_them(
    log: MemoryLog, run_import: Import, dates: dict[str, str]
) -> None:
    done = import_after_products(log, run_import, dated_order("Completed", dates), "--dry-run")
    assert ("export the column Paid Date" in done.err) == ("Paid Date" not in dates)


def test_a_date_of_payment_counts_although_its_empty_cells_are_declared_harmless(
    log: MemoryLog, run_import: Import
) -> None:
    """An order with cash on delivery is processing, and has no such date."""
    orders = dated_order("Processing", {"Paid Date": BEFORE}) + f"502,Processing,{AFTER},,mug,1,10\n"
    import_after_products(log, run_import, orders, "--column=ignore=Paid Date")
    assert marked_mugs(log) == (19, False)


@pytest.mark.parametrize(
    ("dates", "is_outdated"), [({}, True), ({"Paid Date": AFTER}, True), ({"Paid Date": BEFORE}, False)]
)
def test_a_figure_is_outdated_if_an_imported_order_may_have_been_paid_after_it(
    log: MemoryLog, run_import: Import, dates: dict[str, str], is_outdated: bool
) -> None:
    log.shop = empty_shop()
    assert run_import("order", dated_order("Processing", dates), "--currency=EUR").code == 0
    done = run_import("product", WOO_MUGS, "--as-of=2024-01-02T00:00Z", "--currency=EUR")
    assert done.code == (ExitCode.REFUSED if is_outdated else 0)


def test_a_cancellation_marks_a_product_that_the_open_order_did_not_find(log: MemoryLog, run_import: Import) -> None:
    orders = "order,date,sku,product_name,quantity,price,status\n1,2023-12-29,,Mug,2,10,paid\n"
    log.shop = empty_shop()
    assert run_import("order", orders, "--currency=EUR", "--as-of=2024-01-01T23:55Z").code == 0
    assert run_import("product", MUGS, "--as-of=2024-01-02T00:00Z").code == 0
    assert run_import("order", orders.replace("paid", "cancelled"), "--update").code == 0
    assert marked_mugs(log) == (20, True)


WOO_ORDERS = """\
Order Number,Order Status,Order Date,Email (Billing),First Name (Shipping),Last Name (Shipping),Address 1&2 (Shipping),\
City (Shipping),Postcode (Shipping),Cart Discount Amount,Order Shipping Amount,Order Refund Amount,Order Total Amount,\
Order Total Tax Amount,SKU,Item #,Item Name,Quantity (- Refund),Item Cost,Coupon Code,Discount Amount
501,Processing,2024-01-05 09:10,a@example.test,Ann,Lee,1 Road,Ulm,89073,2,4.9,0,27.25,4.35,mug,1,Mug,2,10,spring,1
501,Processing,2024-01-05 09:10,a@example.test,Ann,Lee,1 Road,Ulm,89073,2,4.9,0,27.25,4.35,mug,1,Mug,2,10,friend,1
503,Completed,2024-01-05 18:05,c@example.test,,,,,,0,0,11.9,23.8,3.8,mug,1,Mug,1,10,,
"""


def test_woocommerces_orders_need_no_option(log: MemoryLog, shop: Shop, run_import: Import) -> None:
    assert run_import("order", WOO_ORDERS).code == 0
    order = log.shop.ask(OrderQuery("501"))
    assert (order.customer, order.units, order.ship_to) == ("a@example.test", 2, "Ann Lee\n1 Road\n89073\nUlm")
    assert (sales(shop), marked_mugs(log)) == (2_725 + 1_190, (5, True))


def test_a_table_with_two_discounts_is_advised_to_read_its_total(shop: Shop, run_import: Import) -> None:
    header = "order,date,sku,quantity,price,Cart Discount,Coupon Amount,Shipping,Order Total"
    content = f"{header}\n1,2023-03-02,mug,2,10,2,2,5,23\n"
    [options] = advised(run_import("order", content))
    assert (run_import("order", content, *options).code, sales(shop)) == (0, 2_300)


PRODUCT_FILES = [
    "SKU,Name,Price,Stock,{}\njug,Jug,5,1,{}\n",
    "SKU,Name,Regular Price,Stock,{}\njug,Jug,5,1,{}\n",
    "ID,Type,SKU,Name,Regular price,Stock,Parent,{}\n1,simple,jug,Jug,5,1,,{}\n",
    "Handle,Title,Variant SKU,Variant Price,Variant Inventory Qty,{}\njug,Jug,jug,5,1,{}\n",
]


@pytest.mark.parametrize("template", PRODUCT_FILES)
@pytest.mark.parametrize(
    ("header", "cell"), [("Quantity", "7"), ("Reserved", "1"), ("Special price", "4"), ("Discontinued?", "yes")]
)
def test_every_product_file_has_its_unread_columns_checked(
    run_import: Import, template: str, header: str, cell: str
) -> None:
    content = template.format(header, cell)
    refused = run_import("product", content)
    assert (refused.code, header in refused.err) == (ExitCode.USAGE, True)
    assert run_import("product", content, f"--column=ignore={header}").code == 0


@pytest.mark.parametrize(("header", "cell"), [("Voucher", "5.00"), ("Test order", "yes")])
def test_an_export_of_orders_has_its_added_columns_checked(run_import: Import, header: str, cell: str) -> None:
    for content in (shopify("paid,fulfilled,0,10,0,0,mug,Mug,1,10,"), WOO_ORDERS):
        first, *rows = content.splitlines()
        refused = run_import("order", "\n".join([f"{first},{header}", *(f"{row},{cell}" for row in rows), ""]))
        assert (refused.code, header in refused.err) == (ExitCode.USAGE, True)


def test_a_plain_table_may_call_its_price_regular(shop: Shop, run_import: Import) -> None:
    content = "SKU,Product Name,Regular Price,Quantity,Status\njug,Jug,9.50,12,active\npan,Pan,4.00,30,inactive\n"
    assert run_import("product", content).code == 0
    assert exported(shop, "product", "sku", "stock", "status")[1::2] == ["jug 12 on sale", "pan 30 withdrawn"]
    assert "price is empty" in run_import("product", content.replace("9.50", "")).err
    assert run_import("product", content.replace(",12,", ",11,"), "--counted-as=count").code == 0
    assert exported(shop, "product", "sku", "stock")[1] == "jug 11"


@pytest.mark.parametrize(
    ("content", "mug"),
    [
        ("sku,price\nmug,11.50\n", "Mug 11.50 9 on sale"),
        ("SKU;Regular price\nmug;11,50\n", "Mug 11.50 9 on sale"),
        ("Handle,Variant SKU,Variant Price\nmug,mug,11.50\n", "Mug 11.50 9 on sale"),
        ("Variant SKU,Variant Price\nmug,11.50\n", "Mug 11.50 9 on sale"),
        ("sku,name\nmug,Beaker\n", "Beaker 10.00 9 on sale"),
        ("sku,stock\nmug,3\n", "Mug 10.00 3 on sale"),
        ("sku,status\nmug,withdrawn\n", "Mug 10.00 9 withdrawn"),
    ],
)
def test_an_update_changes_only_the_columns_of_the_file(shop: Shop, run_import: Import, content: str, mug: str) -> None:
    assert "--update" in run_import("product", content).err
    assert run_import("product", content, "--update").code == 0
    assert exported(shop, "product", "name", "price", "stock", "status") == ["Cup 10.00 9 on sale", mug]


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        ("sku,price\nmug,11\njug,5\n", "no product 'jug'"),
        ("sku,price\nmug,\n", "price is empty"),
        ("sku,name,VK\nmug,Mug,11\n", "--column price=VK"),
        ("sku,price,Sale price\nmug,11,9\n", "Sale price"),
    ],
)
def test_an_unclear_price_list_changes_nothing(log: MemoryLog, run_import: Import, content: str, cause: str) -> None:
    done = run_import("product", content, "--update")
    assert (done.code, cause in done.err, log.submitted) == (ExitCode.USAGE, True, 0)


@pytest.mark.parametrize("is_first", [False, True])
@pytest.mark.parametrize(
    ("row", "is_read"),
    [("bulb,Bulb,2.00", True), ("bulb,2.00,5", False), ("bulb,Bulb,2", False), ("Bulb,2.00,5", False)],
)
def test_a_short_row_is_read_if_it_can_lack_only_its_last_cell(
    log: MemoryLog, run_import: Import, row: str, is_read: bool, is_first: bool
) -> None:
    rows = [row, "lamp,Lamp,19.00,3"] if is_first else ["lamp,Lamp,19.00,3", row]
    done = run_import("product", "\n".join(["sku,name,price,stock", *rows, ""]))
    if is_read:
        assert (log.shop.product("bulb").price_minor, log.shop.stock("bulb")[0]) == (200, 0)
    else:
        assert (done.code, "wrong headers" in done.err, log.submitted) == (ExitCode.USAGE, True, 0)
