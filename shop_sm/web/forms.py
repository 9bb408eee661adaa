"""Parse HTML form fields. Invalid input raises a ``Problem`` that explains the expected format."""

import re

from shop_sm.limits import ADJUSTMENT_MAX, QUANTITY_MAX, SHIP_TO_BYTES_MAX
from shop_sm.model.money import parse_money
from shop_sm.model.validation import normalize_name

from .problems import Problem

INCOMPLETE = "The form is incomplete. Reload the page and try again."
WHOLE = re.compile(r"[0-9]{1,16}")
PIECES = re.compile(r"[+-]?[0-9]{1,10}")
PERCENT = re.compile(r"([0-9]{1,3})(?:\.([0-9]{1,4}))?")


def parse_product_name(text: str) -> str:
    """Return a product name unchanged. Raises ``Problem`` if it has no visible characters."""
    if not normalize_name(text):
        raise Problem(422, "InvalidField", "Enter a product name.")
    return text


def parse_address(text: str) -> str:
    """Return a shipping address without surrounding space. Raises ``Problem`` if it is blank or too long."""
    address = text.strip()
    if len(address.encode()) > SHIP_TO_BYTES_MAX:
        raise Problem(422, "InvalidField", "This address is too long. Please shorten it.")
    if not normalize_name(address):
        raise Problem(422, "InvalidField", "Enter a shipping address.")
    return address


def parse_quantity(text: str) -> int:
    if not text.strip():
        raise Problem(422, "InvalidField", f"A quantity is missing; write 0 to {QUANTITY_MAX:,}.")
    if WHOLE.fullmatch(text.strip()) is None or int(text) > QUANTITY_MAX:
        raise Problem(422, "InvalidField", f"{text[:20]!r} is not a valid quantity; write 0 to {QUANTITY_MAX:,}.")
    return int(text)


def parse_hidden(text: str) -> int:
    """Parse a non-negative integer from a hidden form field."""
    if WHOLE.fullmatch(text) is None:
        raise Problem(422, "InvalidField", INCOMPLETE)
    return int(text)


def parse_pieces(text: str) -> int:
    """Parse a signed stock change, such as 12 or -3."""
    if PIECES.fullmatch(text.strip()) is None:
        raise Problem(
            422, "InvalidField", f"{text[:20]!r} is not a valid quantity; write a whole number, such as 12 or -3."
        )
    return int(text)


def parse_count(text: str) -> int:
    """Parse the number of units that a count has found."""
    if WHOLE.fullmatch(text.strip()) is None or int(text) > ADJUSTMENT_MAX:
        raise Problem(422, "InvalidField", f"{text[:20]!r} is not a valid count; write 0 to {ADJUSTMENT_MAX:,}.")
    return int(text)


def parse_price(text: str, currency: str) -> int:
    """Parse a price into minor units of ``currency``."""
    try:
        return parse_money(text, currency)
    except ValueError as error:
        raise Problem(422, "InvalidField", f"{error}.") from None


def parse_percent(text: str) -> int:
    """Parse a percentage with up to four decimal places into parts per million."""
    match = PERCENT.fullmatch(text.strip().removesuffix("%").rstrip())
    if match is None:
        detail = f"{text[:20]!r} is not a valid percentage; write 19 or 7.5, with four decimals at most."
        raise Problem(422, "InvalidField", detail)
    whole, fraction = match.groups("")
    return int(whole + fraction.ljust(4, "0"))
