"""Numbers, dates and text in cells: each spelling gives the right value or an error, never another value."""

import datetime

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from shop_sm.model.validation import is_identifier
from shop_sm.tools.csv_files.formula_escaping import clean, customer_id, escaped, read_id, read_text
from shop_sm.tools.csv_files.import_diagnostics import FileError
from shop_sm.tools.csv_files.number_and_date_parsing import Notation


@pytest.mark.parametrize(
    ("cell", "minor"),
    [
        *dict.fromkeys(("1234.5", "1234,5", "1,234.50", "1.234,50 €", "1\u202f234,5", "1'234.5 EUR"), 123_450).items(),
        *dict.fromkeys(("-4.25", "\u22124.25", "(4.25)", "4.25-", "-€4.25", "€-4.25", "'-4.25"), -425).items(),
        *dict.fromkeys(("\u20134.25", "\u20114.25", "\u200e-4.25", "(4.25) €", "4,25- €", "€ - 4.25"), -425).items(),
        *dict.fromkeys(("5,-", "5.\u2013", "€ 5,--", "5,- €", "5 Euro", "€5 EUR"), 500).items(),
        ("€ -", 0), ("-  €", 0), ("-5,-", -500),
        (".5", 50), ("0,500", 50), ("2.5499999999999998", 255), ("1.250e2", 12_500), ("\uff11\uff12", 1_200),
        ("1,234,567", 123_456_700), ("1,23,456", 12_345_600),
    ],
)  # fmt: skip
def test_amounts(cell: str, minor: int) -> None:
    assert Notation().money("price", cell, "EUR") == minor


@pytest.mark.parametrize(
    "cell",
    [
        "",
        "NaN",
        "inf",
        "#N/A",
        "$5",
        "5 USD",
        "1,2,3",
        "1.2.3",
        "12 5",
        "--5",
        "(5",
        "1e99",
        "5%",
        "-",
        "$5 EUR",
        "5k",
        "5 CR",
        "5-7",
    ],
)
def test_a_malformed_or_foreign_currency_amount_is_refused(cell: str) -> None:
    with pytest.raises(ValueError, match="price"):
        Notation().money("price", cell, "EUR")


@pytest.mark.parametrize("cell", ["5 (EUR)", "(€) 5", "10+"])
def test_a_sign_in_the_wrong_place_is_refused(cell: str) -> None:
    with pytest.raises(ValueError, match="not a number"):
        Notation().money("price", cell, "EUR")


@pytest.mark.parametrize(
    ("cell", "currency"), [("5 Kč", "CZK"), ("₽5", "RUB"), ("Fr. 5.-", "CHF"), ("5 Ft", "HUF"), ("Rs.5", "INR")]
)
def test_a_local_symbol_fits_only_its_currency(cell: str, currency: str) -> None:
    assert Notation().money("price", cell, currency) == 500
    with pytest.raises(ValueError, match="not an amount of USD"):
        Notation().money("price", cell, "USD")


@pytest.mark.parametrize(("other", "count"), [("2.50", 2_000), ("2,50", 2), ("1.000.000", 2)])
def test_another_cell_or_an_option_decides_an_ambiguous_number(other: str, count: int) -> None:
    notation = Notation()
    with pytest.raises(FileError, match="--decimal-mark"):
        notation.count("quantity", "2,000")
    notation.observe_number(other)
    assert notation.count("quantity", "2,000") == count
    assert Notation(decimal_mark=".").count("quantity", "2,000") == 2_000


@pytest.mark.parametrize(
    ("cell", "iso"),
    [
        *dict.fromkeys(
            ("20260131", "2026/1/31", "31.01.2026", "31/01/2026", "31 Jan 2026", "1-31-26", "January 31, 2026"),
            "2026-01-31T00:00Z",
        ).items(),
        *dict.fromkeys(("2026. 01. 31.", "2026年1月31日"), "2026-01-31T00:00Z").items(),
        ("2026-01-31 23:30:00 -0500", "2026-01-31T23:30-05:00"),
        ("2026-01-31T00:10:05.250+05:30", "2026-01-31T00:10:05+05:30"),
        ("1/31/2026 12:05 AM", "2026-01-31T00:05Z"),
        ("1/31/2026 12:05 PM", "2026-01-31T12:05Z"),
        ("1/31/2026 11:05 pm", "2026-01-31T23:05Z"),
        ("1/31/2026 23:05 PM", "2026-01-31T23:05Z"),
    ],
)
def test_dates(cell: str, iso: str) -> None:
    notation, expected = Notation(), datetime.datetime.fromisoformat(iso)
    notation.observe_date(cell)
    moment = notation.moment(cell)
    assert (moment.at_ms, moment.day) == (expected.timestamp() * 1000, 20_484)


@pytest.mark.parametrize("cell", ["", "46053", "2026-02-30", "31 Foo 2026", "2026-01-31 10:00 EST"])
def test_an_invalid_date_is_refused(cell: str) -> None:
    with pytest.raises(ValueError, match="date"):
        Notation().moment(cell)


@pytest.mark.parametrize("time", ["13:00 AM", "23:59 am", "24:00 PM", "99:00 PM"])
def test_an_hour_that_does_not_exist_in_its_half_of_the_day_is_refused(time):
    with pytest.raises(ValueError, match="date"):
        Notation().moment(f"2026-01-31 {time}")


def test_another_cell_or_an_option_decides_an_ambiguous_date() -> None:
    notation = Notation()
    with pytest.raises(FileError, match="--date-order"):
        notation.moment("01/02/1970")
    notation.observe_date("13/02/1970")
    assert (notation.moment("01/02/1970").day, Notation(date_order="mdy").moment("01/02/1970").day) == (31, 1)
    notation.observe_date("02/13/1970")
    with pytest.raises(FileError, match="both"):
        notation.moment("01/02/1970")


def test_dates_with_dots_are_day_first_unless_the_user_or_the_file_says_otherwise() -> None:
    notation = Notation()
    assert (notation.moment("01.02.1970").day, Notation(date_order="mdy").moment("01.02.1970").day) == (31, 1)
    notation.observe_date("01.13.1970")
    assert notation.moment("01.02.1970").day == 1


def test_a_comma_groups_the_digits_of_a_currency_without_decimals() -> None:
    assert Notation().money("price", "1,200", "JPY") == 1_200
    with pytest.raises(FileError, match="--decimal-mark"):
        Notation().money("price", "1.200", "JPY")


@pytest.mark.slow
@given(st.text("='+-@ \t\"1.0E,a\uff1d"))
@example('="1"')
@example("1E+5")
@example("#REF!")
@example("'#REF!")
def test_an_exported_cell_is_formula_escaped_and_round_trips(text: str) -> None:
    cell = escaped(text)
    assert not cell.startswith(tuple("=+-@\t \uff1d"))
    assert read_text(cell) == read_id("sku", cell) == clean(text)


def test_different_customers_get_different_valid_ids() -> None:
    names = ["Ann Lee", "Ann-Lee", "Änn Lee", "李", "王", "x" * 70, "x" * 71, "o'neil@example.org"]
    ids = {customer_id(name) for name in names}
    assert len(ids) == len(names)
    assert all(is_identifier(one) and customer_id(one) == one for one in ids)
    assert customer_id("Ann@Example.org") == "ann@example.org"
