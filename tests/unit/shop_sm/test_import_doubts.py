"""An import reads a file rightly or refuses it, and each option that a refusal advises works as it is printed."""

import random
import re
import shlex
from collections import Counter

import pytest

from replog.cli.kit import ExitCode
from shop_sm import commands as c
from shop_sm.limits import NEWER_FIGURES
from shop_sm.order_status import Status
from shop_sm.queries import OrderQuery

from .conftest import CommandResult, Shop
from .memory_log import MemoryLog
from .shop_under_test import MONDAY_MS, ShopUnderTest
from .test_import_commands import Import, exported, run_import

__all__ = ["run_import"]

pytestmark = pytest.mark.slow

SHOPIFY = (
    "Name,Created at,Financial Status,Fulfillment Status,Taxes,Total,Refunded Amount,Outstanding Balance,"
    "Lineitem sku,Lineitem name,Lineitem quantity,Lineitem price,Lineitem fulfillment status\n"
)
WOO = "ID,Type,SKU,Name,Regular price,Stock,Parent\n"
COUNT = ("--counted-as", "count")


def euro_shop(cluster: int = NEWER_FIGURES) -> ShopUnderTest:
    shop = ShopUnderTest(version=4, cluster=cluster)
    for sku in ("mug", "cup"):
        shop.do(c.ImportProduct(c.PutProduct(sku, sku.title(), 1_000, "EUR"), stock=9))
    return shop


@pytest.fixture
def log() -> MemoryLog:
    return MemoryLog(euro_shop())


def orders(headers: str, *cells: str) -> str:
    """Return a file with one order of a mug for 100.00 for each of ``cells``."""
    rows = (f"{number},2023-03-02,mug,1,100,{one}\n" for number, one in enumerate(cells, 1))
    return f"order,date,sku,quantity,price,{headers}\n" + "".join(rows)


def shopify(*rows: str) -> str:
    return SHOPIFY + "".join(f"#1,2023-03-02,{row}\n" for row in rows)


def advised(done: CommandResult) -> list[list[str]]:
    """Return each run of options in a refusal, as a shell would split it."""
    runs = re.findall(r"(?:(?:--column (?:'[^']*'|[^\s,;.]+)|--date-order \w+|--keep-ids) ?)+", done.err)
    return [shlex.split(run) for run in dict.fromkeys(runs)]


def sales(shop: Shop, field: str = "net_minor") -> int:
    return sum(day[field] for day in shop("sales", "--json").fields["days"])


def on_sale(shop: Shop) -> str:
    return ", ".join(exported(shop, "product", "sku", "stock"))


@pytest.mark.parametrize(
    ("content", "field", "outcomes"),
    [
        (orders("Discount,Refund Amount", "20,0", "0,30"), "net_minor", [15_000, 20_000]),
        (orders("Promo Discount,Returns", "20,0", "0,-30"), "net_minor", [15_000, 20_000]),
        (orders("status,Sent", "paid,yes", "paid,no"), "status", ["paid shipped", "paid paid"]),
        (orders("Voucher", "20"), "net_minor", [8_000, 2_000, 10_000]),
        (orders("Net Sales", "80"), "net_minor", [2_000, 8_000, 10_000]),
        (orders("Nachlass", "20.00"), "net_minor", [8_000, 2_000, 10_000]),
        (orders("Nachlass", "20"), "net_minor", [8_000, 2_000, 10_000]),
        (orders("Nachlass,Punkte", "20,3"), "net_minor", [8_000, 2_000, 10_000]),
        (orders("order_discount,Coupon Amount", "20,5"), "net_minor", [8_000]),
        (orders("Test order", "yes"), "net_minor", [10_000]),
        (orders("status,Probe", "paid,TRUE", "paid,FALSE"), "status", ["paid paid"]),
        (orders("Date Paid", "2023-03-02", ""), "net_minor", [20_000]),
        (orders("Order Total", "105"), "net_minor", [10_500, 10_000]),
        (orders("Shipping Cost (EUR)", "5"), "net_minor", [10_500, 10_000]),
        (orders("MwSt.", "19"), "tax_minor", [1_900, 0, 1_900]),
        (orders("Order State", "completed", "cancelled"), "net_minor", [10_000, 20_000]),
        (orders("Stand", "Abgeschlossen", "Storniert"), "net_minor", [10_000, 20_000]),
        (orders("status,Tracking", "paid,Z1", "paid,"), "status", ["paid shipped", "paid paid"]),
        (orders("customer,User ID", "Ann,7"), "customer", ["7", "Ann"]),
        (orders("customer,email", "Ann,a@x.org", "Ann,b@x.org"), "customer", ["b@x.org a@x.org", "Ann Ann"]),
        (orders("customer", "007", "7"), "customer", ["7 007"]),
        (orders("customer", "123456789012345000"), "customer", ["'123456789012345000"]),
        (orders("customer", "").replace("\n1,", '\n"1,001",'), "order", ["1,001"]),
        (orders("customer", "").replace("\n1,", "\n1.001,"), "order", ["1.001"]),
        (orders("Billing Email", "a@x.org"), "customer", ["a@x.org", ""]),
        (orders("x", "", "").replace("\n2,", "\n1,") + "1,2023-03-02,cup,1,5,\n", "net_minor", [20_500]),
        (orders("customer", "03-Mar"), "customer", ["'03-Mar"]),
        (orders("x", "").replace("2023-03-02", "11/12/13"), "date", ["2013-12-11", "2013-11-12", "2011-12-13"]),
    ],
)
def test_each_way_out_of_a_doubtful_order_file_works(
    log: MemoryLog, shop: Shop, run_import: Import, content: str, field: str, outcomes: list[object]
) -> None:
    refused = run_import("order", content)
    assert (refused.code, log.submitted) == (ExitCode.USAGE, 0)
    found: list[object] = []
    for options in advised(refused):
        log.shop = euro_shop()
        assert run_import("order", content, *options).code == 0
        found.append(sales(shop, field) if field.endswith("minor") else " ".join(exported(shop, "order", field)))
        assert run_import("order", shop("order", "export").out).code == 0
    assert found == outcomes


@pytest.mark.parametrize(
    ("content", "options", "outcomes"),
    [
        ("sku,Stock,Recount\nmug,10,7\n", COUNT, ["7", "10"]),
        ("sku,Counted,Count 2\nmug,10,7\n", COUNT, ["10", "7"]),
        ("sku,Stock,Qty\nmug,10,7\n", COUNT, ["10", "7"]),
        ("sku,Stock,Counted\nmug,10,\n", COUNT, ["10"]),
        ("sku,On hand (current),On hand (new)\nmug,20,\ncup,20,3\n", COUNT, ["9", "20"]),
        ("sku,name,price,Available\nmug,Mug,10,7\n", ("--update",), ["7", "9"]),
        ("sku,name,price,Lager\nmug,Mug,10,7\n", ("--update",), ["7", "9"]),
        ("sku,Stock,Inventur\nmug,10,7\n", COUNT, ["10", "7"]),
        ("sku,Stock,Reserved\nmug,10,some\n", COUNT, ["10"]),
        ("sku,name,price,Sale price,On hand,Reserved\nmug,Mug,10,8,7,2\n", ("--update",), ["7", "7"]),
        (WOO + "1,variable,t,Tee,,8,\n2,variation,mug,S,5,parent,t\n3,variation,m,M,5,,t\n", ("--update",), ["9"]),
    ],
)
def test_each_way_out_of_a_doubtful_stock_works(
    log: MemoryLog, run_import: Import, content: str, options: tuple[str, ...], outcomes: list[str]
) -> None:
    refused = run_import("product", content, *options)
    assert (refused.code, log.submitted) == (ExitCode.USAGE, 0)
    found = []
    for advice in advised(refused):
        log.shop = euro_shop()
        assert run_import("product", content, *options, *advice).code == 0
        found.append(str(log.shop.stock("mug")[0]))
    assert found == outcomes


@pytest.mark.parametrize(
    ("header", "cells", "outcomes"),
    [
        ("Active", ("no", "no"), [True, False]),
        ("Published", ("0", "1"), [True, False]),
        ("Im Sortiment", ("FALSE", "TRUE"), [True, False]),
        ("Listing", ("draft", "active"), [True, False]),
        ("Discontinued", ("yes", "yes"), [False]),
        ("Active", ("yes", "yes"), []),
        ("Taxable", ("no", "yes"), []),
    ],
)
def test_a_column_that_may_withdraw_a_product_is_read_or_left_out_by_choice(
    log: MemoryLog, run_import: Import, header: str, cells: tuple[str, str], outcomes: list[bool]
) -> None:
    content = f"sku,name,price,{header}\njug,Jug,5,{cells[0]}\npan,Pan,5,{cells[1]}\n"
    done = run_import("product", content)
    assert done.code == (ExitCode.USAGE if outcomes else 0)
    found = []
    for options in advised(done):
        log.shop = euro_shop()
        assert run_import("product", content, *options).code == 0
        found.append(log.shop.product("jug").is_withdrawn)
    assert found == outcomes


@pytest.mark.parametrize(
    ("header", "rows", "code"),
    [
        ("sku,name,price,stock,note", ["a,A,5,7,", "b,B,7,", "c,C,5,7,"], 2),
        ("sku,name,price,stock,Note 2", ["a,A,5,7", "b,B,5,7,3"], 2),
        ("Type,SKU,Name,Regular price,Parent,Position", ["simple,a,A,,0", "simple,b,B,5,,0"], 2),
        ("Type,SKU,Name,Regular price,Parent,Meta: x", ["simple,a,A,5,,x", "simple,b,5,7,"], 2),
        ("Type,SKU,Name,Regular price,Parent,Meta: x,Attribute 1 name", ["simple,a,A,5,", "simple,b,B,5,,x,y"], 0),
    ],
)
def test_a_row_that_may_lack_an_earlier_cell_is_refused(
    run_import: Import, header: str, rows: list[str], code: int
) -> None:
    done = run_import("product", "\n".join([header, *rows, ""]))
    assert (done.code, "wrong headers" in done.err) == (code, bool(code))


@pytest.mark.parametrize(
    ("noun", "content", "option"),
    [
        ("order", orders("Voucher", "20").replace("price", "VK"), "price=VK"),
        ("order", orders("Total", "80").replace("price", "VK"), "price=VK"),
        ("order", orders("Stand,Test order", "paid,yes"), "status=Stand"),
        ("order", orders("Stand,Date Paid", "paid,"), "status=Stand"),
        ("order", orders("status,Cancelled at", "paid,2023-03-03"), "status="),
        ("product", "sku,name,VK,Sale price\njug,Jug,10,8\n", "price=VK"),
        ("product", "sku,name,price,Lager,Reserved\njug,Jug,10,8,2\n", "stock=Lager"),
        ("product", "sku,name,price,Stand,Hidden\njug,Jug,10,active,yes\n", "status=Stand"),
    ],
)
def test_naming_one_column_settles_no_other(run_import: Import, noun: str, content: str, option: str) -> None:
    assert run_import(noun, content, "--column", option).code == ExitCode.USAGE
    last_header = content.partition("\n")[0].rpartition(",")[2]
    assert run_import(noun, content, "--column", option, "--column", f"ignore={last_header}").code == 0


@pytest.mark.parametrize(
    ("noun", "content"),
    [("order", orders("order_discount", "20")), ("product", "sku,name,price,Stock\njug,Jug,10,8\n")],
)
def test_a_column_that_is_read_cannot_be_called_harmless(run_import: Import, noun: str, content: str) -> None:
    last_header = content.partition("\n")[0].rpartition(",")[2]
    refused = run_import(noun, content, "--column", f"ignore={last_header}")
    [options] = advised(refused)
    assert (refused.code, run_import(noun, content, *options).code) == (ExitCode.USAGE, 0)


def test_a_sale_that_ends_is_refused_until_the_regular_price_is_chosen(log: MemoryLog, run_import: Import) -> None:
    content = "Type,SKU,Name,Sale price,Regular price,Date sale price ends\nsimple,jug,Jug,6,10,2999-01-01\n"
    [options] = advised(run_import("product", content))
    assert (run_import("product", content, *options).code, log.shop.product("jug").price_minor) == (0, 1_000)


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        (orders("status", "paid", ""), "line 3: the status is empty"),
        (orders("status,Payment Status", "completed,paid", "completed,refunded"), "line 3: the order would be revenue"),
        (orders("Cancelled at", "", "2023-03-03"), "line 3: the order would be revenue"),
        (orders("Voided", "yes").replace(",1,100", ",-1,100"), "line 2: the order would be revenue"),
        (orders("Type", "Sale", "Refund"), "line 3: the order would be revenue"),
        (orders("Paid", "yes", "no"), "line 3: the order would be revenue"),
        (orders("Qty returned", "0", "1"), "line 3: the order would be revenue"),
        (orders("status,Shipped", "paid,soon"), "'soon' is not a date"),
        (orders("order_discount", "5", "-5"), "some may be surcharges"),
        (orders("order_discount", "5").replace(",1,100", ",-1,100"), "credit note"),
        (orders("x", "").replace("\n1,", "\nNULL,"), "order is empty"),
        (orders("x", "").replace("2023", "2123"), "in the future"),
        (orders("x", "", "").replace("\n2,", "\n1,"), "in the file twice"),
        ("Amounts in cents\n" + orders("x", ""), "line 1: says that figures are in cents"),
        (orders("x,y", ""), "no row has more than 6 cells"),
        (shopify("partially_refunded,fulfilled,0,10,,,mug,Mug,1,10,"), "no Refunded Amount"),
    ],
)
def test_an_ambiguous_order_is_refused(log: MemoryLog, run_import: Import, content: str, cause: str) -> None:
    done = run_import("order", content)
    assert (done.code, cause in done.err, log.submitted) == (ExitCode.USAGE, True, 0)


@pytest.mark.parametrize(
    ("content", "statuses"),
    [
        (orders("Discount,Tax,Discount Code", "0.00,-,10"), "delivered"),
        (orders("VAT number,Taxonomy,Shipping Zip,State", "1,2,3,CA"), "delivered"),
        (orders("Row ID,PostalCode,Phone,Year,Store,Kasse,Note", "1,10115,5550123,2023,4,007,2 bags"), "delivered"),
        (orders("Order State", "completed"), "delivered"),
        (shopify("paid,,0,10,0,0,mug,Mug,1,10,,").replace("status\n", "status,Paid at\n"), "paid"),
        (orders("Subtotal,Weight,Unit cost,Voucher code,Test", "100.00,0.25,40.00,123,no"), "delivered"),
        (orders("status,Date Paid,Gift", "paid,2023-03-02,yes", "pending,,no") + "1,,cup,1,5,,,\n", "placed paid paid"),
        (orders("customer,Customer Name,Paid", "7,Ann,100.00"), "delivered"),
        (orders("Returned,Paid", "yes,0").replace(",1,100", ",-1,100"), "delivered"),
        (orders("status,Tracking,Cancelled", "completed,Z1,no", "paid,,"), "paid delivered"),
        (orders("status,Fulfillment Status,Payment Status", "paid,pending,paid"), "paid"),
        (orders("status,Shipped Date", "paid,2023-03-03", "paid,", "cancelled,?"), "cancelled paid shipped"),
        (orders("Date Shipped", "03/04/23", ""), "paid delivered"),
        (orders("status,Shipped Date", "paid,2023-03-03") + "1,,cup,1,5,,\n", "shipped shipped"),
        (orders("Line ID", "a", "b").replace("\n2,", "\n1,"), "delivered"),
        (orders("x", "", "").replace("2023-03-02", "12-26-21", 1).replace("2023-03-02", "01-02-21"), "delivered " * 2),
    ],
)
def test_a_harmless_column_needs_no_option(shop: Shop, run_import: Import, content: str, statuses: str) -> None:
    assert run_import("order", content).code == 0
    assert exported(shop, "order", "status") == statuses.split()


@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r"])
def test_a_file_that_is_cut_inside_its_last_row_is_refused(log: MemoryLog, run_import: Import, newline: str) -> None:
    content = f"sku,name,price,stock,note{newline}jug,Jug,12.50,34,{newline}pan,Pan,12.50,34,"
    for cut in range(1, len("pan,Pan,12.50,34,")):
        done = run_import("product", content[:-cut].encode())
        assert (done.code, "cut off" in done.err, log.submitted) == (ExitCode.USAGE, True, 0)
    for complete in (content, content + newline + " "):
        assert (run_import("product", complete.encode()).code, log.shop.stock("pan")[0]) == (0, 34)


@pytest.mark.parametrize(
    ("content", "price_minor"),
    [
        ("sku,name,price\njug,Jug,0.004\n", None),
        ("sku,name,price,currency\njug,Jug,120.50,JPY\n", None),
        ("sku,name,price\njug,Jug,12.300000000000001\n", 1_230),
        (WOO + "1,simple,jug,Jug,8.403361,1,\n", 840),
        (WOO + "1,simple,jug,Jug,0.0350,1,\n", None),
    ],
)
def test_only_a_net_price_of_woocommerce_is_rounded(
    log: MemoryLog, run_import: Import, content: str, price_minor: int | None
) -> None:
    done = run_import("product", content)
    if price_minor is None:
        assert (done.code, "more decimals" in done.err, log.submitted) == (ExitCode.USAGE, True, 0)
    else:
        assert log.shop.product("jug").price_minor == price_minor


def test_an_order_line_is_rounded_once_and_half_up(shop: Shop, run_import: Import) -> None:
    run_import("order", orders("x", "").replace(",1,100", ",5,0.025"))
    assert sales(shop) == 13


def test_the_address_of_an_order_that_has_left_unpaid_stays_erased(
    log: MemoryLog, shop: Shop, run_import: Import
) -> None:
    content = orders("status,shipped,ship_to", "pending,yes,1 Secret Street")
    run_import("order", content)
    assert shop("order", "forget", "1").code == 0
    for again, options in ((content, ()), (content.replace(",100,", ",90,"), ("--update",))):
        assert (run_import("order", again, *options).code, log.shop.ask(OrderQuery("1")).ship_to) == (0, "")


@pytest.mark.parametrize("cluster", [16, 17])
def test_an_import_does_not_ask_for_a_forgotten_customers_address(
    log: MemoryLog, shop: Shop, run_import: Import, cluster: int
) -> None:
    log.shop = euro_shop(cluster)
    log.shop.do(c.Batch([c.RegisterCustomer("ann", "Ann"), c.ForgetCustomer("ann")]))
    content = orders("customer,status,ship_to", "ann,paid,1 Secret Street")
    assert [run_import("order", content).code for _ in range(2)] == [0, 0]
    assert log.shop.ask(OrderQuery("1")).ship_to == ""


def test_customer_0_is_a_guest_unless_the_ids_are_kept(shop: Shop, run_import: Import) -> None:
    for options, customer in (((), ""), (("--keep-ids", "--update"), "0")):
        assert run_import("order", orders("Customer ID", "0"), *options).code == 0
        assert exported(shop, "order", "customer") == [customer]


@pytest.mark.parametrize("seed", range(4))
def test_sales_and_a_count_agree_with_a_model_and_survive_an_export(
    log: MemoryLog, shop: Shop, run_import: Import, seed: int
) -> None:
    rng = random.Random(seed)
    content = SHOPIFY
    net = 0
    tax = 0
    waiting: Counter[str] = Counter()
    for number in range(30):
        lines = [(rng.choice(["mug", "cup"]), rng.randint(1, 3), rng.random() < 0.5) for _ in range(rng.randint(1, 3))]
        has_left = {left for _, _, left in lines}
        fulfilment = "partial" if len(has_left) == 2 else "fulfilled" if True in has_left else "unfulfilled"
        payment = rng.choice(["paid", "pending", "refunded"] if fulfilment == "fulfilled" else ["paid", "pending"])
        total = 12 * sum(units for _, units, _ in lines)
        unpaid = rng.choice([0, 6]) if fulfilment == "fulfilled" else 0
        refunded = rng.choice([6, total - unpaid]) if payment == "refunded" else 0
        head = f"{payment},{fulfilment},{total // 6},{total},{refunded},{unpaid}"
        for sku, units, left in lines:
            stated = rng.choice([sku, ""])
            content += f"#{number},2023-03-02,{head},{stated},{sku.title()},{units},12,{'fulfilled' * left}\n"
            head = ",,,,,"
            waiting[sku] += 0 if left else units
        kept = 0 if payment == "pending" else total - unpaid - refunded
        net += 100 * kept
        tax += 100 * kept // 6
    for _ in range(2):
        log.shop = euro_shop()
        assert run_import("order", content).code == 0
        assert run_import("product", "sku,counted\nmug,100\ncup,2\n", *COUNT).code == 0
        mug, cup = (log.shop.product(sku) for sku in ("mug", "cup"))
        assert (mug.on_hand, cup.on_hand - cup.shortage) == (100 - waiting["mug"], 2 - waiting["cup"])
        assert (sales(shop), sales(shop, "tax_minor"), log.shop.violations()) == (net, tax, [])
        export = shop("order", "export").out
        assert [run_import("order", one, "--json").fields["unchanged"] for one in (content, export)] == [30, 30]
        content = export


def test_an_order_that_another_system_has_charged_keeps_its_total(shop: Shop, run_import: Import) -> None:
    assert (run_import("order", shopify("paid,unfulfilled,0,10,0,10,mug,Mug,1,10,")).code, sales(shop)) == (0, 1_000)
    assert (run_import("product", "sku,counted\nmug,5\n", *COUNT).code, on_sale(shop)) == (0, "cup 9, mug 4")


@pytest.mark.parametrize(
    "rows",
    [
        ["paid,partial,0,20,0,0,mug,Mug,2,10,partial"],
        ["paid,partial,0,20,0,0,mug,Mug,2,10,"],
        ["partially_refunded,unfulfilled,0,20,10,0,mug,Mug,2,10,pending"],
        ["paid,unfulfilled,0,20,0,10,mug,Mug,2,10,pending"],
        ["paid,unfulfilled,0,20,0,0,cup-blue,Mug,2,10,pending"],
        ["paid,unfulfilled,0,20,0,0,MUG,Beaker,2,10,pending"],
    ],
)
def test_a_count_subtracts_an_unclear_line_and_keeps_the_mark_until_it_has_left(
    log: MemoryLog, shop: Shop, run_import: Import, rows: list[str]
) -> None:
    assert run_import("order", shopify(*rows)).code == 0
    done = run_import("product", "sku,counted\ncup,5\nmug,5\n", *COUNT, "--json")
    assert (done.fields["to_count"], on_sale(shop)) == (["mug"], "cup 5, mug 3")
    shop("order", "ship", "#1")
    log.shop.wait(1_000)
    done = run_import("product", "sku,counted\nmug,4\n", "--counted-as=again", "--json")
    assert (done.fields["to_count"], on_sale(shop)) == ([], "cup 5, mug 4")


@pytest.mark.parametrize(("name", "to_count", "free"), [("Mug", ["mug", "mug-2"], 3), ("Gift wrap", [], 5)])
def test_a_count_subtracts_a_line_without_a_sku_from_each_product_with_its_name(
    log: MemoryLog, shop: Shop, run_import: Import, name: str, to_count: list[str], free: int
) -> None:
    log.shop.do(c.PutProduct("mug-2", "Mug", 1_000, "EUR"))
    assert run_import("order", shopify(f"paid,,0,20,0,0,,{name},2,10,")).code == 0
    done = run_import("product", "sku,counted\nmug,5\nmug-2,5\n", *COUNT, "--json")
    assert (done.fields["to_count"], on_sale(shop)) == (to_count, f"cup 9, mug {free}, mug-2 {free}")


def test_a_shipped_line_keeps_its_sku_when_the_catalogue_changes(log: MemoryLog, run_import: Import) -> None:
    content = shopify("paid,fulfilled,0,10,0,0,,Mug,1,10,")
    run_import("order", content)
    log.shop.do(c.PutProduct("mug", "Beaker", 1_000, "EUR"))
    assert run_import("order", content, "--json").fields["unchanged"] == 1


def test_an_exports_stock_is_no_count_while_orders_are_open(log: MemoryLog, run_import: Import) -> None:
    run_import("order", orders("status", "paid"))
    sheet = "Handle,Variant SKU,Variant Inventory Qty\nmug,mug,5\n"
    [options] = advised(run_import("product", sheet, *COUNT))
    assert (run_import("product", sheet, *COUNT, *options).code, log.shop.stock("mug")[0]) == (0, 4)


def test_a_second_count_replaces_the_shortage_of_the_first(log: MemoryLog, run_import: Import) -> None:
    run_import("order", orders("status", "paid", "paid", "paid"))
    for number, (units, on_hand, shortage) in enumerate([(1, 0, 2), (2, 0, 1), (5, 2, 0)]):
        assert run_import("product", f"sku,counted\nmug,{units}\n", f"--counted-as=count-{number}").code == 0
        mug = log.shop.product("mug")
        assert (mug.on_hand, mug.shortage) == (on_hand, shortage)


def test_unavailable_units_are_not_for_sale(log: MemoryLog, run_import: Import) -> None:
    run_import("product", "SKU,Unavailable,Committed,Available,On hand\nmug,1,2,3,6\n", *COUNT)
    assert log.shop.stock("mug")[0] == 3


def test_an_oversold_product_keeps_its_shortage_in_an_export(log: MemoryLog, shop: Shop, run_import: Import) -> None:
    content = "sku,name,price,stock\nmug,Mug,10,-1\n"
    for log.shop in (euro_shop(), ShopUnderTest(version=4)):
        assert run_import("product", content, "--update").code == 0
        assert re.search(r"missing\W+1", shop("product", "show", "mug").out)
        content = shop("product", "export").out
        assert run_import("product", content, "--json").fields["unchanged"] == 2
        run_import("order", orders("status", "paid"))
        assert (shop("order", "cancel", "1").code, on_sale(shop)) == (0, "cup 9, mug 0")


@pytest.mark.parametrize(
    ("noun", "content", "options"),
    [
        ("order", shopify("paid,fulfilled,2,12,0,0,mug,Mug,1,12,"), ()),
        ("order", shopify("paid,partial,0,20,0,0,mug,Mug,1,10,fulfilled", ",,,,,,cup,Cup,1,10,pending"), ()),
        ("product", "sku,name,price,stock\njug,Jug,10,-1\n", ()),
        ("product", "sku,counted,committed\ncup,5,0\nmug,1,2\n", COUNT),
    ],
)
def test_an_import_works_during_an_upgrade(
    log: MemoryLog, run_import: Import, noun: str, content: str, options: tuple[str, ...]
) -> None:
    log.shop = euro_shop(NEWER_FIGURES - 1)
    assert (run_import(noun, content, *options).code, log.shop.violations()) == (0, [])


def test_update_adds_what_an_earlier_import_could_not_store(log: MemoryLog, shop: Shop, run_import: Import) -> None:
    placed_ms = MONDAY_MS - 7 * 86_400_000
    log.shop.do(c.ImportOrder("#1", "", [c.ImportedLine("mug", 1, 1_200, "Mug")], "EUR", placed_ms, 0, Status.PLACED))
    content = shopify("pending,fulfilled,2,12,0,12,mug,Mug,1,12,").replace("2023-03-02", "2023-12-25")
    assert [run_import("order", content, *options).code for options in ((), ("--update",), ())] == [4, 0, 0]
    shop("order", "pay", "#1")
    assert (exported(shop, "order", "status"), sales(shop, "tax_minor")) == (["shipped"], 200)


@pytest.mark.parametrize("stored", ["1 Old Road", ""])
def test_another_address_is_refused_until_the_merchant_sets_it(
    log: MemoryLog, shop: Shop, run_import: Import, stored: str
) -> None:
    run_import("order", orders("status,ship_to", f"paid,{stored}"))
    content = orders("status,ship_to", 'paid,"Ann O\'Neil\n2 New Road"')
    refused = run_import("order", content, "--update")
    assert refused.code == ExitCode.REFUSED
    shop(*shlex.split(refused.err.partition("run `shop")[2].partition("`")[0]))
    assert (run_import("order", content).code, log.shop.ask(OrderQuery("1")).ship_to) == (0, "Ann O'Neil\n2 New Road")


@pytest.mark.parametrize(
    ("rows", "stock"),
    [
        ("1,variable,tee,Tee,5,8,\n", "tee 8"),
        ("1,variable,tee,Tee,5,8,\n2,variation,s,S,5,parent,tee\n3,variation,m,M,5,1,tee\n", "m 1, s 8"),
        ("1,variable,tee,Tee,,0,\n2,variation,s,S,5,parent,tee\n3,variation,m,M,5,parent,id:1\n", "m 0, s 0"),
    ],
)
def test_a_variable_products_stock_is_stored_once(shop: Shop, run_import: Import, rows: str, stock: str) -> None:
    assert run_import("product", WOO + rows).code == 0
    assert set(on_sale(shop).split(", ")) == {"cup 9", "mug 9", *stock.split(", ")}


@pytest.mark.parametrize("name", ["Oak bowl", "Large dish"])
def test_a_product_that_got_a_sku_is_not_doubled(shop: Shop, run_import: Import, name: str) -> None:
    run_import("product", WOO + "7,simple,,Oak bowl,20,5,\n")
    content = WOO + f"7,simple,B-7,{name},20,5,\n"
    assert "withdraw oak-bowl-7" in run_import("product", content).err
    assert run_import("product", content, "--keep-ids", "--dry-run").code == 0
    shop("product", "withdraw", "oak-bowl-7")
    assert run_import("product", content).code == 0
