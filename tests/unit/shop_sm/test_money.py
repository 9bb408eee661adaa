"""Amounts of money convert to text and back exactly."""

from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from shop_sm.model.currencies import DECIMALS
from shop_sm.model.money import format_money, parse_money


@pytest.mark.slow
@given(st.integers(0, 10**15), st.sampled_from(["USD", "JPY", "XOF", "KWD", "CLF"]))
def test_an_amount_survives_a_format_and_parse_round_trip(minor: int, currency: str) -> None:
    """Formatting an amount and parsing it again returns the same amount."""
    text = format_money(minor, currency).removesuffix(f" {currency}").replace(",", "")
    assert parse_money(text, currency) == minor


def test_amounts_have_thousands_separators_and_the_currencys_decimals() -> None:
    """Formatted amounts have thousands separators and the currency's number of decimals."""
    assert format_money(24_409_194, "USD") == "244,091.94 USD"
    assert format_money(-5, "EUR") == "-0.05 EUR"
    assert format_money(1_999, "JPY") == "1,999 JPY"
    assert (parse_money("500", "XOF"), parse_money("500", "USD")) == (500, 50_000)


def test_currencies_follow_iso_4217_and_unknown_ones_are_refused() -> None:
    """The currency table follows ISO 4217. An unknown currency is refused rather than given two decimals."""
    counts = Counter(DECIMALS.values())
    assert (len(DECIMALS), counts[0], counts[3], counts[4]) == (166, 17, 7, 2)
    assert all(len(name) == 3 and name.isascii() and name.isupper() for name in DECIMALS)
    for unknown in ("XYZ", "usd", "US", "XAU", "XXX", ""):
        with pytest.raises(ValueError, match="ISO 4217"):
            parse_money("500", unknown)


@pytest.mark.parametrize("text", ["", "1,00", "1.005", "-1", "one", "1.", ".5", "1e3", "\u0661", "1.\u0661"])
def test_a_malformed_amount_is_refused(text: str) -> None:
    """A malformed amount raises ``ValueError``; it is never rounded or guessed."""
    with pytest.raises(ValueError, match="is not a valid amount"):
        parse_money(text, "USD")


def test_an_amount_too_large_for_a_command_is_refused() -> None:
    """An amount too large for a command, such as one typed with a stuck key, raises ``ValueError``."""
    with pytest.raises(ValueError, match="is too large"):
        parse_money("9" * 18, "USD")
