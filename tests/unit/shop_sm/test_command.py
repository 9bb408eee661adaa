"""Tests of the ``shop`` command line, run against an in-memory log."""

import os
import re
import shlex
from pathlib import Path

import pytest

from replog.cli.kit import ExitCode
from replog.cli.kit.console import shown
from shop_sm.cli.app import GROUPS, WORDS
from shop_sm.commands import CancelLines, CheckOut, ImportedLine, ImportOrder, SetTerms, Wanted
from shop_sm.model import keys, records
from shop_sm.model.validation import normalize_name
from shop_sm.queries import LoginQuery

from .conftest import Shop
from .memory_log import MemoryLog
from .shop_under_test import ShopUnderTest


def stock_shop(shop: Shop) -> None:
    assert shop("product", "put", "tea-250", "--name", "Green tea", "--price", "2.50").code == 0
    assert shop("stock", "adjust", "tea-250", "100", "--reference", "d-1").code == 0
    assert shop("customer", "add", "c-1", "--name", "Ann").code == 0


@pytest.mark.slow
def test_an_order_from_the_command_line(shop: Shop) -> None:
    """The CLI places, pays, ships and delivers an order, and shows its lines and total."""
    stock_shop(shop)
    placed = shop("order", "place", "o-1001", "--customer", "c-1", "tea-250=2")
    assert placed.code == 0
    assert "o-1001 placed: 2 units, 5.00 USD" in placed.out
    for word, status in (("pay", "paid"), ("ship", "shipped"), ("deliver", "delivered")):
        assert shop("order", word, "o-1001").out.strip() == f"o-1001 is {status}"
    text = shop("order", "show", "o-1001").out
    assert "2 x 2.50 USD = 5.00 USD" in text
    assert "delivered" in text
    assert "5.00 USD" in shop("totals").out


@pytest.mark.slow
def test_a_refusal_prints_to_stderr_and_exits_with_4(shop: Shop) -> None:
    """A refused command writes its message to stderr and nothing to stdout, so a pipe receives no false result."""
    stock_shop(shop)
    refused = shop("order", "place", "o-1", "--customer", "c-1", "tea-250=101")
    assert (refused.code, refused.out) == (ExitCode.REFUSED, "")
    assert "101 wanted, 100 on hand" in refused.err
    as_json = shop("order", "place", "o-1", "--customer", "c-1", "tea-250=101", "--json")
    assert as_json.code == ExitCode.REFUSED
    assert as_json.fields["result"] == "OutOfStock"
    assert shop("order", "show", "o-9").code == ExitCode.REFUSED
    assert shop("order", "list", "--customer", "nobody").code == ExitCode.REFUSED


@pytest.mark.slow
def test_every_output_has_a_json_form(shop: Shop) -> None:
    """``--json`` prints one object with a schema version and named fields. Statuses are words, and days are dates."""
    stock_shop(shop)
    shop("order", "place", "o-1", "--customer", "c-1", "tea-250=2")
    order = shop("order", "show", "o-1", "--json").fields
    assert (order["schema"], order["status"], order["total_minor"]) == (1, "placed", 500)
    assert order["lines"] == [{"sku": "tea-250", "quantity": 2, "price_minor": 250, "name": ""}]
    assert shop("order", "list", "--status", "placed", "--json").fields["orders"][0]["order"] == "o-1"
    assert shop("product", "list", "--json").fields["products"][0]["sku"] == "tea-250"
    assert shop("product", "show", "tea-250", "--json").fields["on_hand"] == 98
    assert shop("stock", "low", "98", "--json").fields["products"][0]["sku"] == "tea-250"
    assert shop("customer", "show", "--name", "Ann", "--json").fields["customer"] == "c-1"
    totals = shop("totals", "--json").fields
    assert totals["currencies"][0]["by_status"]["placed"] == 1
    day = shop("totals", "--by-day", "--json").fields["days"][0]
    assert day["day"] == "2024-01-01"


@pytest.mark.slow
def test_a_truncated_list_prints_the_option_for_the_next_page(shop: Shop) -> None:
    """A truncated list prints the ``--after`` option for the next page, and paging returns each product once."""
    skus = [f"tea-{number:02}" for number in range(7)]
    for sku in skus:
        shop("product", "put", sku, "--name", "Tea", "--price", "1")
    first = shop("product", "list", "tea-", "--limit", "3")
    assert "--after tea-02" in first.err
    seen: list[str] = []
    is_more = True
    while is_more:
        after = ("--after", seen[-1]) if seen else ()
        page = shop("product", "list", "tea-", "--limit", "3", *after, "--json").fields
        seen += [product["sku"] for product in page["products"]]
        is_more = page["is_more"]
    assert seen == skus
    exact = shop("product", "list", "--limit", "7")
    assert exact.err == ""
    assert "there are more" in shop("stock", "low", "--limit", "6").err


@pytest.mark.parametrize(
    "words",
    [
        ("order", "place", "o-1", "--customer", "c-1", "tea"),
        ("order", "list"),
        ("order", "list", "--owed", "--status", "paid"),
        ("order", "list", "--status", "lost"),
        ("stock", "adjust", "tea-250", "1.5", "--reference", "d-1"),
        ("product", "put", "tea", "--name", "Tea", "--price", "2.505"),
        ("load", "no-such-file.txt"),
        ("load", "--outstanding", "0"),
        ("load", "--name", "two words"),
        ("product", "list", "--limit", "0"),
        ("order", "return", "o-1", "tea-250=1"),
        ("order", "fly"),
    ],
)
def test_invalid_arguments_give_a_usage_error_without_a_traceback(shop: Shop, words: tuple[str, ...]) -> None:
    """Invalid arguments exit with the usage code and print an error message without a traceback."""
    done = shop(*words)
    assert done.code == ExitCode.USAGE
    assert done.err
    assert "Traceback" not in done.err


def test_a_file_is_loaded_once_however_often_it_is_run(shop: Shop, tmp_path: Path) -> None:
    """Loading the same file twice succeeds and counts each order once."""
    path = tmp_path / "orders.txt"
    path.write_text("00001 19970101 1 11.77\n00001 19970101 1 11.77\n00002 19970112 2 29.33\n")
    first = shop("load", path, "--json").fields
    assert (first["orders"], first["units"], first["revenue_minor"]) == (3, 4, 5_287)
    assert shop("load", path).code == 0
    totals = shop("totals", "--json").fields
    assert totals["currencies"][0]["revenue_minor"] == 5_287
    assert totals["customer_count"] == 2
    days = shop("totals", "--by-day", "--json").fields["days"]
    assert [(day["day"], day["orders"]) for day in days] == [("1997-01-01", 2), ("1997-01-12", 1)]


def test_every_command_in_the_tree_has_a_handler() -> None:
    """Each command in the command tree has a function of the expected name in its lazily imported module."""
    import importlib

    for group, (_, words) in GROUPS.items():
        for word in words:
            module = "import_export" if word in ("import", "export") else group
            assert callable(getattr(importlib.import_module(f"shop_sm.cli.{module}"), f"{word}_{group}"))
    for word in WORDS:
        assert callable(getattr(importlib.import_module(f"shop_sm.cli.{word}"), word))


@pytest.mark.slow
def test_help_lists_every_group_and_top_level_command(shop: Shop) -> None:
    """``shop --help`` lists every command group and top-level command."""
    text = shop("--help").out
    for word in (*GROUPS, *WORDS):
        assert word in text


HOSTILE = ["[/]", "[bold]x[/bold]", "\x1b[2Jgone", "a\nb", ":tea:", "\u202eevil", "\u8336", "--name", "-1"]


@pytest.mark.slow
@pytest.mark.parametrize("name", HOSTILE, ids=ascii)
def test_names_are_printed_without_markup_or_raw_control_characters(shop: Shop, name: str) -> None:
    """The CLI prints names literally instead of interpreting markup, and escapes their control characters."""
    assert shop("product", "put", "tea", f"--name={name}", "--price", "2.50").code == 0
    person = normalize_name(name)
    assert shop("customer", "add", "c-1", f"--name={name}").out.strip() == f"c-1 is registered as {shown(person)}"
    assert shop("customer", "show", f"--name={name}").code == 0
    for called, *words in (
        (name, "product", "list"),
        (name, "product", "show", "tea"),
        (person, "customer", "show", "c-1"),
    ):
        told = shop(*words)
        assert told.code == 0, told.err
        assert shown(called) in told.out
        assert "\x1b" not in told.out
    assert shop("product", "show", "tea", "--json").fields["name"] == name


@pytest.mark.slow
@pytest.mark.parametrize(
    "word", ["[/]", "\x1b[2J", "a/b", "..", "-x", "", " ", "\u0661", "a\u00a0b", "[red]"], ids=ascii
)
def test_order_commands_refuse_an_invalid_id_cleanly(shop: Shop, word: str) -> None:
    """Each order command refuses an invalid id, without reporting a defect or echoing terminal escapes."""
    stock_shop(shop)
    for step in ("pay", "ship", "deliver", "cancel", "refund --amount=1", "show"):
        told = shop("order", *step.split(), "--", word)
        assert told.code == ExitCode.REFUSED, (step, told.err)
        assert "\x1b" not in told.err
        assert "defect" not in told.err
    assert shop("order", "place", "--customer", "c-1", "--", word, "tea-250=1").code == ExitCode.REFUSED


@pytest.mark.slow
@pytest.mark.parametrize("quantity", ["\u0662", "1.5", "1_0", "+-1", "--1", "2\u00b2", "1e3", "9" * 5_000, ""])
def test_a_quantity_is_written_in_ascii_digits(shop: Shop, quantity: str) -> None:
    """A quantity that is not an integer in ASCII digits is a usage error; it is never rounded or converted."""
    stock_shop(shop)
    assert shop("order", "place", "o-1", "--customer", "c-1", f"tea-250={quantity}").code == ExitCode.USAGE
    assert shop("stock", "adjust", "--reference", "r", "--", "tea-250", quantity).code == ExitCode.USAGE


@pytest.mark.slow
@pytest.mark.parametrize("seconds", ["nan", "inf", "-1", "0", "1e300", "\u0661", "1_0", "x"])
def test_an_invalid_duration_is_a_usage_error(shop: Shop, seconds: str) -> None:
    """``--timeout`` and ``--pay-within-s`` reject invalid durations with a usage error."""
    stock_shop(shop)
    place = ("order", "place", "o-1", "--customer", "c-1", "tea-250=1")
    for option in ("--pay-within-s", "--timeout"):
        told = shop(*place, f"{option}={seconds}")
        assert told.code == ExitCode.USAGE
        assert "is not a valid duration" in told.err


@pytest.mark.slow
def test_paying_a_cancelled_order_reports_a_refund_due(shop: Shop) -> None:
    """Paying a cancelled order reports that the payment is recorded and a refund is due. ``order show`` lists it."""
    stock_shop(shop)
    shop("order", "place", "o-1", "--customer", "c-1", "tea-250=2")
    shop("order", "cancel", "o-1")
    paid = shop("order", "pay", "o-1", "--reference", "p-1")
    assert (paid.code, paid.out) == (ExitCode.REFUSED, "")
    assert "closed; it is recorded, and a refund is due" in paid.err
    assert "too late p-1" in shop("order", "show", "o-1").out
    assert "5.00 USD" in shop("totals").out
    shop("order", "place", "o-2", "--customer", "c-1", "tea-250=2")
    used = shop("order", "pay", "o-2", "--reference", "p-1")
    assert (used.code, "has paid order o-1" in used.err) == (ExitCode.REFUSED, True)


def test_a_price_is_parsed_with_the_decimals_of_its_currency(shop: Shop) -> None:
    """A price is parsed with its currency's number of decimals, and an unknown currency is a usage error."""
    assert shop("product", "put", "tea", "--name", "Tea", "--price", "500", "--currency", "XOF").code == 0
    assert "500 XOF" in shop("product", "list").out
    for currency in ("XYZ", "usd", "[/]"):
        told = shop("product", "put", "pot", "--name", "Pot", "--price", "500", "--currency", currency)
        assert (told.code, "is not an ISO 4217 currency code" in told.err) == (ExitCode.USAGE, True)


@pytest.mark.slow
def test_product_put_keeps_omitted_fields(shop: Shop) -> None:
    """``product put`` keeps the fields that are not given. Changing the currency requires a new price."""
    put = ("product", "put", "tea")
    assert "needs both --name and --price" in shop(*put, "--price", "2").err
    assert shop(*put, "--name", "Tea", "--price", "2", "--currency", "EUR", "--picture-url", "/tin.svg").code == 0
    stands = {"name": "Tea", "price_minor": 200, "currency": "EUR", "picture_url": "/tin.svg"}
    for option, value, changed in (
        ("--price", "3.50", {"price_minor": 350}),
        ("--name", "Green tea", {"name": "Green tea"}),
        ("--picture-url", "", {"picture_url": ""}),
    ):
        assert shop(*put, option, value).code == 0
        stands |= changed
        assert shop("product", "show", "tea", "--json").fields.items() >= stands.items()
    assert "give --price too" in shop(*put, "--currency", "JPY").err
    assert shop("product", "withdraw", "tea").code == 0
    for options, is_withdrawn in ((("--name", "Sencha"), True), (("--sell",), False)):
        assert shop(*put, *options).code == 0
        assert shop("product", "show", "tea", "--json").fields["is_withdrawn"] == is_withdrawn


@pytest.mark.parametrize("name", ["", " ", "\u200b", "\u2800"], ids=ascii)
def test_a_product_name_needs_a_visible_character(shop: Shop, name: str) -> None:
    """A product name needs a visible character, because a customer could not click on an invisible name."""
    done = shop("product", "put", "tea", f"--name={name}", "--price", "1")
    assert (done.code, "at least one visible character" in done.err) == (ExitCode.USAGE, True)


def test_a_name_that_is_not_valid_utf_8_is_refused(shop: Shop) -> None:
    """A name that is not valid UTF-8 is a usage error.

    A terminal with another encoding can send such bytes, and dropping them would change the name.
    """
    name = os.fsdecode(b"Ren\xe9")
    for words in (
        ("customer", "add", "c-1", "--name", name),
        ("product", "put", "tea", "--name", name, "--price", "1"),
    ):
        done = shop(*words)
        assert (done.code, "is not valid UTF-8" in done.err) == (ExitCode.USAGE, True)


@pytest.mark.slow
def test_shipping_with_the_wrong_unit_count_asks_for_a_recount(shop: Shop) -> None:
    """Shipping with the wrong ``--units`` asks for a recount. An order or return without lines is a usage error."""
    stock_shop(shop)
    assert shop("order", "place", "o-1", "--customer", "c-1", "tea-250=3").code == 0
    assert shop("order", "pay", "o-1").code == 0
    assert "has 3 units, not 2. Nothing was recorded: count again" in shop("order", "ship", "o-1", "--units", "2").err
    for words in (("place", "o-2", "--customer", "c-1"), ("return", "o-1", "--reference", "parcel")):
        done = shop("order", *words)
        assert (done.code, "write each as sku=quantity" in done.err) == (ExitCode.USAGE, True)


@pytest.mark.slow
def test_order_show_itemizes_the_total(shop: Shop, log: MemoryLog) -> None:
    """``order show`` lists the goods, shipping, tax, total and the refund due for a cancelled part.

    A product whose SKU is "total" does not collide with the total row.
    """
    stock_shop(shop)
    assert shop("product", "put", "total", "--name", "Total", "--price", "1").code == 0
    assert shop("stock", "adjust", "total", "5", "--reference", "d-1").code == 0
    log.shop.do(SetTerms("USD", 190_000, shipping_minor=490))
    assert re.search(r"USD +19 % +4.90 USD +-$", shop("totals").out, re.M)
    log.shop.do(CheckOut("o-1", "c-1", [Wanted("tea-250", 2), Wanted("total", 1)], ship_to="Ann\nTotnes"))
    assert shop("order", "pay", "o-1").code == 0
    log.shop.do(CancelLines("o-1", "part", [Wanted("tea-250", 1)]))
    rows = [re.split(r" {2,}", line) for line in shop("order", "show", "o-1").out.splitlines()]
    assert rows[-7:] == [
        ["tea-250", "1 x 2.50 USD = 2.50 USD, 1 cancelled"],
        ["total", "1 x 1.00 USD = 1.00 USD"],
        ["shipping", "4.90 USD"],
        ["tax", "1.60 USD"],
        ["total", "10.00 USD"],
        ["for part", "2.97 USD owed"],
        ["ship to", "Ann, Totnes"],
    ]
    assert shop("order", "pay", "o-1").code == 0  # a retry sends the amount that was originally paid


@pytest.mark.parametrize("words", [("x" * 65,), ("--after", "x" * 65)])
def test_an_over_long_sku_prefix_or_cursor_is_a_usage_error(shop: Shop, words: tuple[str, ...]) -> None:
    """An over-long SKU prefix or ``--after`` value is reported as a usage error, not as a defect."""
    done = shop("product", "list", *words)
    assert (done.code, done.err) == (ExitCode.USAGE, "error: prefix, after: must be at most 64 characters\n")


def test_the_load_summary_excludes_refused_orders(shop: Shop, tmp_path: Path) -> None:
    """The text and JSON summaries of ``shop load`` exclude refused orders from their totals."""
    path = tmp_path / "orders.txt"
    path.write_text("00001 19970101 20000 11.00\n00002 19970102 2 5.00\n")
    done = shop("load", path)
    assert done.code == ExitCode.REFUSED
    assert done.out.startswith("1 order of 1 customer: 2 units, 5.00 USD, 1 refused\n")
    fields = shop("load", path, "--json").fields
    assert (fields["orders"], fields["units"], fields["revenue_minor"], fields["refused"]) == (1, 2, 500, 1)


@pytest.mark.slow
def test_only_the_password_command_changes_a_password(shop: Shop, log: MemoryLog, tmp_path: Path) -> None:
    """Only ``customer password`` changes a password.

    Repeating ``customer add`` succeeds with the same password and role, and is refused if either differs.
    """
    old, new = tmp_path / "old", tmp_path / "new"
    old.write_text("correct horse\n")
    new.write_text("another horse\n")
    add = ("customer", "add", "m-1", "--name", "Ann", "--password-file")
    assert shop(*add, old).code == 0
    assert shop(*add, old).out == "m-1 is registered as Ann\n"
    for words in ((new,), (old, "--merchant")):
        done = shop(*add, *words)
        assert done.code == ExitCode.REFUSED
        assert "shop customer password m-1" in done.err
    before = log.shop.ask(LoginQuery("m-1"))
    assert shop("customer", "password", "m-1", "--password-file", new).code == 0
    assert log.shop.ask(LoginQuery("m-1")) != before
    assert shop(*add, new).code == 0
    assert shop("customer", "add", "c-2", "--name", "Bob").code == 0
    assert "customer add" in shop("customer", "password", "c-2", "--password-file", new).err


@pytest.mark.slow
def test_order_refund_covers_a_cancelled_part_the_remainder_or_both(shop: Shop, log: MemoryLog) -> None:
    """``order refund`` records the refund of a cancelled part, of the remainder, or of both at once."""
    stock_shop(shop)
    for order in ("o-1", "o-2"):
        assert shop("order", "place", order, "--customer", "c-1", "tea-250=3").code == 0
        assert shop("order", "pay", order).code == 0
        log.shop.do(CancelLines(order, "part", [Wanted("tea-250", 1)]))
    assert re.findall(r"(o-\d) .* paid .* (\S+) USD$", shop("order", "list", "--owed").out, re.M) == [
        ("o-1", "2.50"),
        ("o-2", "2.50"),
    ]
    told = shop("order", "refund", "o-1", "--amount", "2.50")
    assert (told.code, "`shop order refund o-1 --for part --amount 2.50`" in told.err) == (ExitCode.USAGE, True)
    assert shop("order", "refund", "o-1", "--for", "part", "--amount", "2.50").out.startswith(
        "o-1: 2.50 was refunded at "
    )
    assert [one["owed_minor"] for one in shop("order", "list", "--owed", "--json").fields["orders"]] == [250]
    for order, owed in (("o-1", "5.00"), ("o-2", "7.50")):
        assert shop("order", "cancel", order).code == 0
        assert shop("order", "refund", order, "--amount", owed).out.startswith(f"{order}: {owed} was refunded at ")
    assert shop("totals", "--json").fields["currencies"][0]["refund_due_minor"] == 0


@pytest.mark.slow
def test_a_refund_needs_no_amount_unless_parts_were_cancelled(shop: Shop, log: MemoryLog) -> None:
    stock_shop(shop)
    for order in ("whole", "parts"):
        assert shop("order", "place", order, "--customer", "c-1", "tea-250=3").code == 0
        assert shop("order", "pay", order).code == 0
    assert shop("order", "refund", "whole").code == ExitCode.REFUSED
    log.shop.do(CancelLines("parts", "part", [Wanted("tea-250", 1)]))
    for order in ("whole", "parts"):
        assert shop("order", "cancel", order).code == 0
    refunded = shop("order", "refund", "whole", "--json")
    assert (refunded.code, refunded.fields["status"]) == (0, "refunded")
    assert shop("order", "refund", "whole", "--json").fields["result"] == "TransitionRefused"
    assert shop("order", "refund", "parts").code == ExitCode.USAGE
    assert shop("order", "refund", "parts", "--for", "part").code == ExitCode.USAGE
    assert shop("order", "show", "parts", "--json").fields["owed_minor"] == 750


@pytest.mark.slow
def test_a_retried_refund_returns_its_original_result(shop: Shop, log: MemoryLog) -> None:
    """A retried refund returns its original result, even if the same amount is now owed for another part.

    A retry after a lost reply must not mark other money as refunded.
    """
    stock_shop(shop)
    assert shop("order", "place", "o-1", "--customer", "c-1", "tea-250=3").code == 0
    assert shop("order", "pay", "o-1").code == 0
    log.shop.do(CancelLines("o-1", "b1", [Wanted("tea-250", 1)]))
    first = ("order", "refund", "o-1", "--for", "b1", "--amount", "2.50")
    told = shop(*first, "--json").fields
    log.shop.do(CancelLines("o-1", "b2", [Wanted("tea-250", 1)]))
    log.shop.now_ms += 5_000
    assert shop(*first, "--json").fields == told
    assert shop("order", "cancel", "o-1").code == 0
    assert shop(*first, "--json").fields == told
    assert shop("order", "show", "o-1", "--json").fields["owed_minor"] == 500
    whole = ("order", "refund", "o-1", "--amount", "5.00")
    told = shop(*whole, "--json").fields
    log.shop.now_ms += 5_000
    assert shop(*whole, "--json").fields == told


@pytest.mark.slow
def test_a_refund_with_nothing_owed_is_refused_with_the_reason(shop: Shop, log: MemoryLog) -> None:
    """A refund with nothing owed is refused, and the error lists earlier refunds or the unknown cancellation."""
    stock_shop(shop)
    assert shop("order", "place", "o-1", "--customer", "c-1", "tea-250=3").code == 0
    assert shop("order", "pay", "o-1").code == 0
    refund = ("order", "refund", "o-1", "--amount", "7.5")
    assert shop(*refund).err == "error: no refund was recorded: nothing is owed for o-1.\n"
    log.shop.do(CancelLines("o-1", "b1", [Wanted("tea-250", 1)]))
    done = shop("order", "refund", "o-1", "--for", "b1", "--amount", "2.50")
    for words in (refund, (*refund, "--for", "b1")):
        again = shop(*words)
        assert again.code == ExitCode.REFUSED
        assert (
            again.err == f"error: no refund was recorded: "
            f"nothing is owed for o-1; 2.50 USD was refunded {done.out.partition('refunded ')[2][:-1]}.\n"
        )
    assert "no paid cancellation b2" in shop(*refund, "--for", "b2", "--for", "b1").err


@pytest.mark.slow
def test_a_refund_or_payment_of_the_wrong_amount_is_refused(shop: Shop, log: MemoryLog) -> None:
    """A refund or payment is refused if ``--amount`` differs from the amount due.

    For example, a second parcel is returned while the clerk refunds the first, or a part is cancelled before the
    payment arrives.
    """
    stock_shop(shop)
    assert shop("order", "place", "o-1", "--customer", "c-1", "tea-250=3").code == 0
    log.shop.do(CancelLines("o-1", "fewer", [Wanted("tea-250", 1)]))
    assert "costs exactly 500 minor units of USD" in shop("order", "pay", "o-1", "--amount", "7.50").err
    assert shop("order", "pay", "o-1", "--amount", "5.00").code == 0
    assert shop("order", "ship", "o-1").code == 0
    for parcel in ("parcel-1", "parcel-2"):
        assert shop("order", "return", "o-1", "tea-250=1", "--reference", parcel).code == 0
    parcels = ("--for", "parcel-1", "--for", "parcel-2")
    for amount, told in (("2.50", "pass --amount 5.00"), ("5,00", "write it like 24.99")):
        done = shop("order", "refund", "o-1", *parcels, "--amount", amount)
        assert (done.code, told in done.err) == (ExitCode.USAGE, True)
    assert shop("order", "list", "--owed", "--json").fields["orders"][0]["owed_minor"] == 500
    assert shop("order", "refund", "o-1", *parcels, "--amount", "5.00").code == 0


@pytest.mark.slow
def test_a_payment_repeated_after_cancellation_reports_the_current_status(shop: Shop) -> None:
    """Repeating a payment after cancellation reports the current status, so that nobody ships the order as paid."""
    stock_shop(shop)
    assert shop("order", "place", "o-1", "--customer", "c-1", "tea-250=3").code == 0
    for _ in range(2):
        assert shop("order", "pay", "o-1").out == "o-1 is paid\n"
    assert shop("order", "cancel", "o-1").code == 0
    again = shop("order", "pay", "o-1")
    assert (again.code, again.out) == (ExitCode.REFUSED, "")
    assert "o-1 is refund_due" in again.err


@pytest.mark.parametrize(
    ("words", "step"),
    [
        (("stock", "adjust", "tea-250", "5", "--reference", "d-1"), "needs a new reference"),
        (("customer", "add", "c-1", "--name", "Bob"), "needs a new id"),
        (("customer", "add", "c-2", "--name", "Ann"), "choose a different name"),
    ],
)
def test_a_conflicting_reference_id_or_name_gives_an_error_with_advice(
    shop: Shop, words: tuple[str, ...], step: str
) -> None:
    """When a reference, id or name is already used with other content, the error says what to do instead."""
    stock_shop(shop)
    done = shop(*words)
    assert done.code == ExitCode.REFUSED
    assert step in done.err


@pytest.mark.slow
def test_refunding_a_card_order_requires_the_by_hand_option(shop: Shop, log: MemoryLog) -> None:
    """``order refund`` rejects an order paid by card, which is refunded automatically, unless given ``--by-hand``.

    Otherwise the order would be marked as refunded while the shop still had the money.
    """
    stock_shop(shop)
    assert shop("order", "place", "o-1", "--customer", "c-1", "tea-250=3").code == 0
    assert shop("order", "pay", "o-1", "--reference", "o-1~1-2ee").code == 0
    log.shop.do(CancelLines("o-1", "part", [Wanted("tea-250", 1)]))
    for _ in range(2):
        told = shop("order", "refund", "o-1", "--amount", "7.50")
        assert (told.code, "refund it automatically" in told.err) == (ExitCode.USAGE, True)
        shop("order", "cancel", "o-1")
    assert shop("order", "refund", "o-1", "--amount", "7.50", "--by-hand").out.startswith("o-1: 7.50 was refunded at ")


@pytest.mark.slow
def test_the_daily_report_has_every_day_unless_it_is_limited(shop: Shop, log: MemoryLog) -> None:
    log.shop.store.write({keys.day_key(day, "USD"): records.encode(records.new_day()) for day in range(1, 1_096)})
    for words, expected in (((), (1_095, False)), (("--limit", 7), (7, True))):
        fields = shop("totals", "--by-day", "--json", *words).fields
        assert (len(fields["days"]), fields["is_more"]) == expected


@pytest.mark.slow
def test_the_refund_that_a_return_advises_can_be_pasted(shop: Shop, log: MemoryLog) -> None:
    log.shop = ShopUnderTest(version=2)
    log.shop.do(ImportOrder("#1", "", [ImportedLine("tea", 2, 250)], "USD", 10**12))
    advice = shop("order", "return", "#1", "tea=1", "--reference", "parcel", "--endpoints", "127.0.0.1:9").err.split(
        "`"
    )[1]
    assert advice.endswith("--endpoints 127.0.0.1:9")
    assert shop(*shlex.split(advice.replace("AMOUNT", "2.50"), comments=True)[1:]).code == 0
