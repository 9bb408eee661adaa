"""Convert amounts of money between minor units (cents) and text, without floating point."""

import re

from .currencies import DECIMALS

AMOUNT = re.compile(r"([0-9]{1,18})(?:\.([0-9]{1,4}))?")
MINOR_MAX = 10**18
"""The largest amount that the parser accepts, so that it fits in a command. The shop applies its own limits."""


def format_money(minor: int, currency: str) -> str:
    """Format an amount for display: ``249900, "USD"`` gives ``2,499.00 USD``. Unknown currencies get two decimals."""
    decimals = DECIMALS.get(currency, 2)
    whole, rest = divmod(abs(minor), 10**decimals)
    sign = "-" if minor < 0 else ""
    return f"{sign}{whole:,}{f'.{rest:0{decimals}}' if decimals else ''} {currency}"


def format_amount(minor: int, currency: str) -> str:
    """Format an amount as input for ``parse_money``: ``249900, "USD"`` gives ``2499.00``."""
    return format_money(minor, currency).partition(" ")[0].replace(",", "")


def format_percent(ppm: int) -> str:
    """Format parts per million as a percentage: ``190000`` gives ``19``."""
    return f"{ppm / 10_000:.4f}".rstrip("0").rstrip(".")


def parse_money(text: str, currency: str) -> int:
    """Parse an amount such as ``24.99`` into minor units of ``currency``.

    Raises:
        ValueError: The currency is unknown, or the amount is malformed, too large or has too many decimal places.
    """
    decimals = DECIMALS.get(currency)
    if decimals is None:
        raise ValueError(f"{currency!r} is not an ISO 4217 currency code; use three capital letters, like USD")
    match = AMOUNT.fullmatch(text.strip())
    whole, fraction = (match.group(1), match.group(2) or "") if match else ("", "")
    if match is None or len(fraction) > decimals:
        example = f"24.{'9' * decimals}".rstrip(".")
        raise ValueError(f"{text!r} is not a valid amount of {currency}; write it like {example}")
    minor = int(whole + fraction.ljust(decimals, "0"))
    if minor > MINOR_MAX:
        raise ValueError(f"the amount {text!r} is too large; the maximum is {format_amount(MINOR_MAX, currency)}")
    return minor
