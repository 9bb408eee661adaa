"""An import with ``--update`` changes no currency silently, and replaces no stock that has moved."""

from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from replog import Unavailable
from replog.cli.kit import ExitCode
from shop_sm import commands as c

from .conftest import Shop
from .memory_log import MemoryLog
from .test_import_commands import SHOPIFY_PRODUCTS, WOOCOMMERCE, Import, exported, log, run_import

__all__ = ["log", "run_import"]

pytestmark = pytest.mark.slow

PRICES = "sku,name,price\n"


@pytest.mark.parametrize(
    ("stored", "content", "options", "expected"),
    [
        ("JPY", PRICES + 'a,A,"1,200"', (), ["1200 JPY"]),
        ("KWD", PRICES + "a,A,1.255", (), ["1.255 KWD"]),
        ("EUR", PRICES + "a,A,9.50\nb,B,2", (), ["9.50 EUR", "2.00 EUR"]),
        ("JPY", PRICES + "b,B,900\na,A,1200", (), ["1200 JPY", "900 JPY"]),
        ("JPY", PRICES + "b,B,¥900\na,A,¥1200", (), ["1200 JPY", "900 JPY"]),
        ("JPY", PRICES + "a,A,1200\nb,B,US$2", (), ["1200 JPY", "2.00 USD"]),
        ("CAD", PRICES + "a,A,$9.50\nb,B,$2", (), ["9.50 CAD", "2.00 CAD"]),
        ("JMD", "sku,name,price ($)\na,A,9.50", (), ["9.50 JMD"]),
        ("NOK", PRICES + "a,A,95 kr", (), ["95.00 NOK"]),
        ("JPY", PRICES + "a,A,1200\nb,B,€2", (), ["1200 JPY", "2.00 EUR"]),
        ("JPY", "sku,name,price,currency\na,A,1200,\nb,B,2,EUR", (), ["1200 JPY", "2.00 EUR"]),
        ("JPY", 'Type,SKU,Name,Sale price,Regular price\nsimple,a,A,"¥1,100","¥1,200"', (), ["1100 JPY"]),
        ("JPY", "Handle,Title,Variant Price\na,A,1200.00", (), ["1200 JPY"]),
        ("JPY", PRICES + "a,A,12", ("--currency", "USD"), ["12.00 USD"]),
        ("JPY", PRICES + "a,A,€12", (), ["12.00 EUR"]),
        ("CAD", PRICES + "a,A,US$12", (), ["12.00 USD"]),
        ("JPY", "sku,name,price (GBP)\na,A,12", (), ["12.00 GBP"]),
    ],
)
def test_a_product_keeps_its_currency_unless_one_is_named(
    run_import: Import, log: MemoryLog, shop: Shop, stored: str, content: str, options: tuple[str], expected: list[str]
) -> None:
    log.shop.do(c.PutProduct("a", "A", 1, stored))
    done = run_import("product", content, "--update", *options)
    assert (done.code, exported(shop, "product", "price", "currency")) == (0, expected), done.err


@pytest.mark.parametrize("content", ["sku,name,price (pounds)\na,A,12", PRICES + "a,A,12 kr", PRICES + "a,A,$12"])
def test_a_price_in_an_unclear_other_currency_is_refused(run_import: Import, log: MemoryLog, content: str) -> None:
    log.shop.do(c.PutProduct("a", "A", 1, "EUR"))
    assert (run_import("product", content, "--update").code, log.submitted) == (ExitCode.USAGE, 0)


@pytest.mark.parametrize("content", [SHOPIFY_PRODUCTS, WOOCOMMERCE], ids=["Shopify", "WooCommerce"])
def test_a_repeat_without_the_currency_changes_nothing(run_import: Import, content: str) -> None:
    run_import("product", content, "--currency", "CHF")
    again = run_import("product", content, "--update", "--column", "stock=", "--json").fields
    assert (again["written"], "USD" in str(again["notes"])) == (0, False)


def test_the_advice_for_an_edited_export_keeps_sold_goods_sold(run_import: Import, shop: Shop, log: MemoryLog) -> None:
    for command in (c.PutProduct("a", "A", 500, "EUR"), c.AdjustStock("a", 10, "d"), c.RegisterCustomer("ann", "Ann")):
        log.shop.do(command)
    edited = shop("product", "export").out.replace("5.00", "6.00")
    log.shop.do(c.PlaceOrder("o-1", "ann", [c.Wanted("a", 8)]))
    assert "--update" in run_import("product", edited).err.partition("refused:")[2]
    assert exported(shop, "product", "price", "stock") == ["5.00 2"]
    assert "a: the stock is skipped" in run_import("product", edited, "--update").err
    assert exported(shop, "product", "price", "stock") == ["6.00 2"]


@pytest.mark.parametrize(("stored", "price"), [("JPY", "1200"), ("CAD", "$12")])
def test_an_order_without_a_currency_gets_the_shops_only_one(
    run_import: Import, shop: Shop, stored: str, price: str
) -> None:
    content = f"order,date,sku,quantity,price\n1,2024-01-01,a,1,{price}\n"
    run_import("order", content, "--currency", stored)
    assert run_import("order", content + f"2,2024-01-01,a,1,{price}\n").code == 0
    assert exported(shop, "order", "currency") == [stored] * 2


@pytest.mark.parametrize(
    ("first", "second", "expected"), [("JPY 500", "¥600", "JPY"), ("5 NOK", "6 kr", "NOK"), ("CA$5", "$6", "CAD")]
)
def test_other_rows_explain_a_symbol_that_rules_out_the_stored_currency(
    run_import: Import, log: MemoryLog, shop: Shop, first: str, second: str, expected: str
) -> None:
    log.shop.do(c.PutProduct("b", "B", 1, "EUR"))
    done = run_import("product", f"{PRICES}a,A,{first}\nb,B,{second}", "--update")
    assert (done.code, exported(shop, "product", "currency")) == (0, [expected] * 2), done.err


@pytest.mark.parametrize(("price", "code"), [("free", ExitCode.USAGE), ("2.50", ExitCode.UNREACHABLE)])
def test_an_invalid_line_is_reported_without_a_cluster(run_import, log, monkeypatch, price, code):
    monkeypatch.setattr(type(log), "query", AsyncMock(side_effect=Unavailable("no node answers")))
    assert run_import("product", f"{PRICES}a,A,{price}", "--dry-run").code == code


@pytest.mark.parametrize(
    ("in_shop", "codes", "added"), [("", [2, 0], ["USD"]), ("JPY", [0, 0], ["JPY"] * 2), ("JPY EUR", [2, 2], [])]
)
def test_a_new_product_gets_the_shops_only_currency(
    log: MemoryLog, shop: Shop, tmp_path: Path, in_shop: str, codes: list[int], added: list[str]
) -> None:
    for currency in in_shop.split():
        log.shop.do(c.PutProduct(currency, currency, 1, currency))
    (tmp_path / "new.csv").write_text(f"{PRICES}c,C,9")
    done = [shop("product", "import", tmp_path / "new.csv"), shop("product", "put", "d", "--name=D", "--price=9")]
    assert [one.code for one in done] == codes
    assert all("--currency" in one.err for one in done if one.code)
    assert exported(shop, "product", "currency") == sorted(in_shop.split()) + added


def test_a_note_on_a_sku_names_its_line_once(run_import: Import) -> None:
    assert "line 2: the sku looks like a number" in run_import("product", f"{PRICES}1.0,A,9").err


def test_a_new_product_with_an_empty_currency_cell_is_refused(run_import: Import, log: MemoryLog) -> None:
    log.shop.do(c.PutProduct("a", "A", 1, "JPY"))
    assert "currency is empty" in run_import("product", "sku,name,price,currency\na,A,1,JPY\nb,B,2,").err
