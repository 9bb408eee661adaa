"""The readers of product and order files: each file gives the right values, or a message that names the cause."""

from pathlib import Path
from typing import Any

import pytest

from shop_sm.commands import ImportOrder
from shop_sm.order_status import Status
from shop_sm.tools.csv_files.import_diagnostics import FileError
from shop_sm.tools.csv_files.order_spool import open_spool
from shop_sm.tools.csv_files.orders import IN_EVERY_EXPORT, date_text, read_orders
from shop_sm.tools.csv_files.products import FileProduct, read_products
from shop_sm.tools.csv_files.reader import Options


class Files:
    """Reads text as a file. ``notes`` has the notes of the last one."""

    def __init__(self, path: Path) -> None:
        self._path, self.notes = path, ""

    def products(self, text: str, **options: Any) -> list[FileProduct]:
        self._path.write_text(text, encoding="utf-8")
        found = read_products(self._path, Options(**options))
        self.notes = "\n".join(found.notes)
        return found.products

    def orders(self, text: str, **options: Any) -> list[ImportOrder]:
        self._path.write_text(text, encoding="utf-8")
        with open_spool(saved_ms=0) as spool:
            self.notes = "\n".join(read_orders(self._path, Options(**options), spool, lambda _name, _count: None)[1])
            return [one.order for one in spool]


@pytest.fixture
def files(tmp_path: Path) -> Files:
    return Files(tmp_path / "file.csv")


@pytest.mark.parametrize(
    ("header", "cells"),
    [
        *((header, "9.50") for header in ("Price (€)", "Price in EUR", "price_eur", "€ Price", "UnitPriceEUR")),
        ("Price in €", "9.50"),
        ("Price (EUR €)", "9.50"),
        ("Price,Currency Code", "9.50,eur"),
        ("Price,Währung", "9.50,€"),
        ("Price,Ccy", "9.50,EUR"),
    ],
)
def test_a_currency_in_a_header_or_a_column_is_read(files: Files, header: str, cells: str) -> None:
    products, orders = f"sku,name,{header}\nA,Awl,{cells}\n", f"order,date,sku,qty,{header}\n1,2026-01-05,A,1,{cells}\n"
    assert files.products(products)[0].product.currency == files.orders(orders)[0].currency == "EUR"
    with pytest.raises(FileError, match="--currency is USD"):
        files.products(products, currency="USD")


def test_a_currency_cell_that_contradicts_a_header_is_refused(files: Files) -> None:
    with pytest.raises(FileError, match="but the currency is GBP"):
        files.products("sku,name,Price (€),Currency\nA,Awl,5,GBP\n")


def test_an_ambiguous_currency_needs_an_option(files: Files) -> None:
    with pytest.raises(FileError, match="--currency"):
        files.products("sku,name,Price (¥)\nA,Awl,5\n")
    assert files.products("sku,name,Price ($)\nA,Awl,5\n", currency="CAD")[0].product.currency == "CAD"
    both = "sku,name,Price (€),Price (£)\nA,Awl,5,4\n"
    with pytest.raises(FileError, match="--column price="):
        files.products(both)
    product = files.products(both, columns={"price": "Price (£)"})[0].product
    assert (product.price_minor, product.currency) == (400, "GBP")


@pytest.mark.parametrize(
    "header",
    ["Price (Rs.)", "Price (Pounds)", "price_in_rupees", "Ár (Ft)", "Price/kg (RM)", "Price per unit in pesos"],
)
def test_a_header_that_may_name_another_currency_is_not_read_as_dollars(files, header):
    text, columns = f"order,date,sku,name,qty,{header}\n1,2026-01-05,A,Awl,1,5\n", {"price": header}
    products = f"sku,name,{header}\nA,Awl,5\n"
    with pytest.raises(FileError, match="pass --currency"):
        files.orders(text, columns=columns)
    with pytest.raises(FileError, match="pass --currency"):
        files.products(products, columns=columns)
    assert files.orders(text, columns=columns, currency="INR")[0].currency == "INR"
    assert files.products(products.replace("5", "£5"), columns=columns)[0].product.currency == "GBP"


@pytest.mark.parametrize("header", ["Price per pound", "price_per_10_pounds", "Price/Sq Ft", "Price (ft)", "Price R"])
def test_a_unit_of_measure_is_no_currency(files, header):
    text = f"sku,name,{header},Weight (pounds),Unit\nA,Awl,5,1,pounds\n"
    assert files.products(text, columns={"price": header})[0].product.currency == "USD"


@pytest.mark.parametrize("header", ["Price (CAD $)", "Price ($ CAD)", "Price CAD$"])
def test_a_code_in_a_header_says_which_dollar_is_meant(files: Files, header: str) -> None:
    assert files.products(f"sku,name,{header}\nA,Awl,5\n")[0].product.currency == "CAD"


@pytest.mark.parametrize("title", ["Prices in EUR", "Price list (€)", "Currency:,EUR"])
def test_a_currency_in_a_title_is_read(files: Files, title: str) -> None:
    text = f"{title}\nsku,name,price\nA,Awl,5\n"
    assert files.products(text)[0].product.currency == "EUR"
    with pytest.raises(FileError, match="--currency is GBP"):
        files.products(text, currency="GBP")


@pytest.mark.parametrize("title", ["Euro Tools Ltd", "Products (ALL)", "Gifts: £5 and under", "Made in Europe"])
def test_other_titles_name_no_currency(files: Files, title: str) -> None:
    assert files.products(f"{title}\nsku,name,price\nA,Awl,5\n", currency="CHF")[0].product.currency == "CHF"


def test_the_symbols_of_the_amounts_give_the_currency_if_nothing_else_does(files: Files) -> None:
    text = "sku,name,price\nA,Awl,4\nB,Bit,€5\n"
    assert [one.product.currency for one in files.products(text)] == ["EUR", "EUR"]
    with pytest.raises(FileError, match="an amount is in £"):
        files.products(text + "C,Cog,£6\n")


@pytest.mark.parametrize("header", ["price_cents", "Price (EUR cents)", "priceInPence"])
def test_amounts_in_cents_are_refused(files: Files, header: str) -> None:
    with pytest.raises(FileError, match="minor units"):
        files.products(f"sku,name,{header}\nA,Awl,950\n", columns={"price": header})


@pytest.mark.parametrize(
    ("header", "field"),
    [
        *((one, "order_discount") for one in ("Discount", "Discount %", "Line Discount Amount", "Coupon value")),
        *((one, "order_tax") for one in ("Order Total Tax Amount", "SalesTax", "line_tax", "VAT 19%", "Shipping Tax")),
        ("Refund Amount", "order_refunded"),
        ("Order Total", "order_total"),
    ],
)
def test_a_refusal_names_the_option_for_an_ignored_amount(files: Files, header: str, field: str) -> None:
    with pytest.raises(FileError, match=f"{field}={header}"):
        files.orders(f"order,date,sku,qty,price,{header}\n1,2026-01-05,A,1,30,5\n")


def test_an_amount_of_an_order_may_have_two_spellings_and_a_dash_is_none(files: Files) -> None:
    text = "order,date,sku,qty,price,order_discount,order_tax\n1,2026-01-05,A,1,30,5.5,-\n1,2026-01-05,B,1,1,5.50,-\n"
    assert files.orders(text)[0].total_minor == 2_550
    with pytest.raises(FileError, match="line 3: order_discount"):
        files.orders(text.replace("5.50", "-5.50"))


@pytest.mark.parametrize("field", ["order_discount", "order_refunded"])
@pytest.mark.parametrize("cell", ["5.00", "-5.00", "(5.00)"])
def test_a_reduction_is_subtracted_whatever_its_sign(files: Files, field: str, cell: str) -> None:
    assert files.orders(f"order,date,sku,qty,price,{field}\n1,2026-01-05,A,1,30,{cell}\n")[0].total_minor == 2_500


def test_the_charge_columns_do_not_make_a_file_an_export(files: Files) -> None:
    header = "order,date,sku,quantity,price,order_shipping,order_tax,order_discount,order_refunded\n"
    assert files.orders(header + "1,2026-01-05,A,1,30,0,0,-5,0\n")[0].total_minor == 2_500


@pytest.mark.parametrize("cell", ["5", "-5"])
def test_the_goods_are_worth_the_total_of_the_order_plus_its_discount(files: Files, cell: str) -> None:
    text = f"order,date,sku,qty,Total,order_discount\n1,2026-01-05,A,1,25,{cell}\n"
    (order,) = files.orders(text, columns={"order_total": "Total"})
    assert (order.lines[0].price_minor, order.discount_minor, order.total_minor) == (3_000, 500, 2_500)


def test_a_negative_discount_keeps_its_sign_in_a_credit_note_and_in_an_export(files: Files) -> None:
    assert files.orders("order,date,sku,qty,price,order_discount\n1,2026-01-05,A,-1,30,-5\n")[0].total_minor == -2_500
    export = ",".join(IN_EVERY_EXPORT) + "\n1,2026-01-05,,A,1,30.00,EUR,paid,,0.00,0.00,-5.00,0.00,\n"
    assert files.orders(export)[0].total_minor == 3_500


@pytest.mark.parametrize("ids", [["20.00", "100.000", "100.001"], ["7", "7.0", "7.00"], ["1.0", "2.0"]])
def test_ids_stay_as_they_are_written(files: Files, ids: list[str]) -> None:
    rows = "".join(f"{one},2026-01-05,{one},{one},1,5\n" for one in ids)
    orders = files.orders("order,date,customer,sku,qty,price\n" + rows, keeps_ids=True)
    assert [(one.order, one.customer, one.lines[0].sku) for one in orders] == [(one, one, one) for one in ids]


@pytest.mark.parametrize("cell", ["#REF!", "#N/A", "#NAME?", "#DIV/0!", "#WERT!", "#¡VALOR!", "Err:502", "########"])
def test_a_spreadsheet_error_is_no_id(files: Files, cell: str) -> None:
    for row in (f"{cell},2026-01-05,A,1,5", f"1,2026-01-05,{cell},1,5"):
        with pytest.raises(FileError, match=r"line 2: .* spreadsheet"):
            files.orders(f"order,date,sku,qty,price\n{row}\n")


def test_a_customer_whose_lookup_failed_is_a_guest(files: Files) -> None:
    assert files.orders("order,date,customer,sku,qty,price\n#A1,2026-01-05,#N/A,A,1,5\n")[0].customer == ""


@pytest.mark.parametrize(
    ("ids", "is_refused"),
    [
        (["576461413038785000", "4000123412341230", "17"], True),
        (["03-Mar"], True),
        (["Mrz 12"], True),
        (["576461413038785000", "576461413038785100"], False),
        (["576461413038780"], False),
    ],
)
def test_ids_that_a_spreadsheet_may_have_changed_are_refused(files: Files, ids: list[str], is_refused: bool) -> None:
    text = "order,date,sku,qty,price\n" + "".join(f"{one},2026-01-05,A,1,5\n" for one in ids)
    if is_refused:
        with pytest.raises(FileError, match="--keep-ids"):
            files.orders(text)
    assert {one.order for one in files.orders(text, keeps_ids=is_refused)} == set(ids)


def test_a_gap_in_a_column_does_not_merge_its_ids(files: Files) -> None:
    rows = "1,2026-01-05,7,A,1,5\n2,2026-01-05,7.0,A,1,5\n3,2026-01-05,,A,1,5\n"
    with pytest.raises(FileError, match=r"customers 7 and 7\.0 both occur"):
        files.orders("order,date,customer,sku,qty,price\n" + rows)


def test_ids_that_were_saved_as_floats_are_restored(files: Files) -> None:
    (order,) = files.orders("order,date,sku,qty,price\n501.0,2026-01-05,7.0,2.0,5.0\n")
    assert (order.order, order.lines[0].sku) == ("501", "7")


def test_a_note_names_the_products_that_were_always_for_sale(files: Files) -> None:
    header = "Handle,Title,Variant Inventory Tracker,Variant Inventory Qty,Variant Inventory Policy,Variant Price\n"
    files.products(header + "a,A,shopify,0,deny,1\nb,B,,0,deny,1\nc,C,shopify,0,continue,1\n")
    assert "lines 3, 4: always for sale" in files.notes
    files.products(header + "".join(f"{name},A,NULL,0,deny,1\n" for name in "abcdefg"))
    assert "lines 2, 3, 4, 5, 6, 7, 8: always for sale" in files.notes
    files.products("Typ,Name,Lager,Lieferrückstände erlaubt?,Angebotspreis,Regulärer Preis\nsimple,A,0,1,,5\n")
    assert "line 2: always for sale" in files.notes


def test_statuses_are_known_translated_or_mapped(files: Files) -> None:
    words = ("Pending payment", "wc-on-hold", "wc-cancelled", "TERMINE", "Rückerstattet", "Packed")
    rows = "".join(f"{number},2026-01-05,A,1,5,{word}\n" for number, word in enumerate(words))
    text = "Bestellnummer,Bestelldatum,Artikelnummer,Menge,Preis,Bestellstatus\n" + rows
    with pytest.raises(FileError, match=r"line 7.*--status Packed=STATUS"):
        files.orders(text)
    assert [one.status for one in files.orders(text, statuses={"packed": "paid"})] == [
        Status.PLACED, Status.PLACED, Status.CANCELLED, Status.DELIVERED, Status.REFUNDED, Status.PAID,
    ]  # fmt: skip


def test_a_mapped_status_wins_over_a_known_one(files: Files) -> None:
    text = "order,date,sku,qty,price,status\n1,2026-01-05,A,1,5,wc-on-hold\n"
    assert files.orders(text, statuses={"on hold": "paid"})[0].status is Status.PAID


def test_a_translated_woocommerce_catalogue(files: Files) -> None:
    header = "ID,Type,UGS,Nom,Publié,Stock,Tarif promo,Tarif régulier,Parent\n"
    (one,) = files.products(header + '1,variable,N,Filet,0,,,,\n2,variation,N-1,Filet fin,1,4,"2,50",3,N\n')
    assert (one.product.sku, one.product.price_minor, one.stock, one.is_withdrawn) == ("N-1", 250, 4, True)


@pytest.mark.parametrize(
    "header",
    [
        "Type,Name,Regular price,Sale price,Date sale price starts,Date sale price ends",
        "Type,Naam,Reguliere prijs,Actieprijs,Startdatum actieprijs,Einddatum actieprijs",
        "Tipo,Nome,Preço,Preço promocional,Data de preço promocional começa em,Data de preço promocional termina em",
        "Tipo,Nome,Prezzo di listino,Prezzo in offerta,Data di partenza del prezzo in saldo,"
        "Termine data del prezzo di vendita",
    ],
)
def test_a_sale_price_counts_only_between_its_dates(files: Files, header: str) -> None:
    rows = "simple,A,10,8,,2020-01-01\nsimple,B,10,8,2020-01-01,\nsimple,C,10,8,2999-01-01,\n"
    assert [one.product.price_minor for one in files.products(f"{header}\n{rows}")] == [1000, 800, 1000]


def test_a_sale_price_with_a_currency_in_its_header_is_used(files: Files) -> None:
    (one,) = files.products("Type,SKU,Name,Sale price (€),Regular price (€),Parent\nsimple,A,Awl,4,5,\n")
    assert (one.product.price_minor, one.product.currency) == (400, "EUR")


def test_a_sale_price_counts_only_below_the_regular_price(files: Files) -> None:
    text = "Type,Name,Regular price,Sale price\nsimple,A,9,12\nsimple,B,12,9\nsimple,C,,9\n"
    assert [one.product.price_minor for one in files.products(text)] == [900, 900, 900]
    assert "line 2: the sale price is not below" in files.notes


def test_a_sale_date_that_may_be_in_an_unknown_column_is_refused(files: Files) -> None:
    text = "Type,Name,Regular price,Sale price,Date sale price starts,Valid until\nsimple,A,10,8,,2020-01-01\n"
    with pytest.raises(FileError, match="--column 'sale_ends=Valid until', or --column sale_ends= "):
        files.products(text)
    read = [files.products(text, columns={"sale_ends": header}) for header in ("Valid until", "")]
    read += [files.products(text.replace("2020-01-01", "sold out")), files.products(text.replace(",8,", ",,"))]
    assert [one.product.price_minor for (one,) in read] == [1_000, 800, 800, 1_000]


@pytest.mark.parametrize("date", ["26/01/15", "26.01.15", "26-01-15", "26/1/15 0:00", "26-Jan-15"])
def test_a_year_of_two_digits_may_come_first(files: Files, date: str) -> None:
    text = f"order,date,sku,qty,price\n1,{date},A,1,5\n"
    assert date_text(files.orders(text, date_order="ymd")[0]) == "2026-01-15"
    with pytest.raises(FileError, match="--date-order ymd"):
        files.orders(text)


def test_a_date_of_three_short_numbers_with_hyphens_needs_an_option(files: Files) -> None:
    text = "order,date,sku,qty,price\n1,05-01-26,A,1,5\n"
    with pytest.raises(FileError, match="--date-order dmy"):
        files.orders(text)
    dates = [date_text(files.orders(text, date_order=order)[0]) for order in ("dmy", "mdy", "ymd")]
    assert dates == ["2026-01-05", "2026-05-01", "2005-01-26"]


@pytest.mark.parametrize(("header", "cells"), [("Order Total", "30"), ("Price,Total", "10,30")])
def test_the_advice_for_an_unclear_amount_includes_the_total_of_the_order(
    files: Files, header: str, cells: str
) -> None:
    with pytest.raises(FileError, match="--column order_total="):
        files.orders(f"Order,Date,SKU,Qty,{header}\n1,2026-01-05,A,1,{cells}\n1,2026-01-05,B,2,{cells}\n")


def test_a_total_that_is_repeated_on_each_row_needs_an_option(files: Files) -> None:
    text = "Order,Date,SKU,Qty,Total\n1,2026-01-05,A,1,10.00\n1,2026-01-05,B,2,10\n"
    with pytest.raises(FileError, match=r"line 2.*--column order_total=Total"):
        files.orders(text)
    totals = [files.orders(text, columns={field: "Total"})[0].total_minor for field in ("order_total", "line_total")]
    assert totals == [1_000, 2_000]
    with pytest.raises(FileError, match=r"line 3.*--column order_total="):
        files.orders(text.replace("B,2,10", "B,2,"))
    assert files.orders(text + "2,2026-01-05,A,1,10\n2,2026-01-05,B,1,5\n")[0].total_minor == 2_000


@pytest.mark.parametrize(
    "header",
    ["Customer ID", "Customer #", "Cust. No.", "Client number", "Kunden-Nr.", "CustomerKey", "id_customer", "Buyer ID"],
)
def test_a_customer_id_wins_over_a_name(files: Files, header: str) -> None:
    rows = "1,2026-01-05,Cafe,17,A,1,5\n2,2026-01-05,Cafe,18,A,1,5\n"
    orders = files.orders(f"Order,Date,Customer,{header},SKU,Qty,Price\n" + rows)
    assert [one.customer for one in orders] == ["17", "18"]


@pytest.mark.parametrize("header", ["User ID", "Account No", "Member number"])
def test_a_column_that_may_identify_the_customer_is_refused(files: Files, header: str) -> None:
    text = f"Order,Date,Customer,{header},SKU,Qty,Price\n1,2026-01-05,Cafe,17,A,1,5\n"
    with pytest.raises(FileError, match=f"--column 'customer={header}'"):
        files.orders(text)
    assert files.orders(text.replace("Customer", "Customer ID"))[0].customer == "Cafe"
