"""What people type, read as it is meant. What can't be is a ``Problem`` that says how it is written."""

from __future__ import annotations

import re
from collections.abc import Mapping

from shop_sm.limits import QUANTITY_MAX
from shop_sm.model.money import parse_money
from shop_sm.model.validation import one_name

from .problems import Problem

WHOLE = re.compile(r"[0-9]{1,16}")
PIECES = re.compile(r"[+-]?[0-9]{1,10}")
PERCENT = re.compile(r"([0-9]{1,3})(?:\.([0-9]{1,4}))?")


def parse_product_name(text: str) -> str:
    """As it was typed, if there is something to read and to click on."""
    if not one_name(text):
        raise Problem(422, "InvalidField", "Write a name that customers can see.")
    return text


def parse_quantity(text: str) -> int:
    if WHOLE.fullmatch(text) is None or int(text) > QUANTITY_MAX:
        raise Problem(422, "InvalidField", f"{text[:20]!r} is no number of pieces; write 0 to {QUANTITY_MAX:,}.")
    return int(text)


def parse_hidden(text: str) -> int:
    """A number that the page itself wrote into its form."""
    if WHOLE.fullmatch(text) is None:
        raise Problem(422, "InvalidField", "The form is not complete; load its page again.")
    return int(text)


def parse_seen(form: Mapping[str, str], name: str) -> int:
    """What the page showed; -1, nobody looked, where a web process of the release before made it without this field."""
    return parse_hidden(form[name]) if name in form else -1


def parse_pieces(text: str) -> int:
    """Goods that came, or that are gone."""
    if PIECES.fullmatch(text.strip()) is None:
        raise Problem(422, "InvalidField", f"{text[:20]!r} is no number of pieces; write 12 or -3.")
    return int(text)


def parse_price(text: str, currency: str) -> int:
    """In minor units."""
    try:
        return parse_money(text, currency)
    except ValueError as error:
        raise Problem(422, "InvalidField", f"{error}.") from None


def parse_percent(text: str) -> int:
    """In parts per million, which four decimals give exactly."""
    match = PERCENT.fullmatch(text.strip())
    if match is None:
        detail = f"{text[:20]!r} is no percentage; write 19 or 7.5, with four decimals at most."
        raise Problem(422, "InvalidField", detail)
    whole, fraction = match.groups("")
    return int(whole + fraction.ljust(4, "0"))
