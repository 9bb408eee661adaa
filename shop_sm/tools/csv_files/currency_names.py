"""Recognise a currency by its code, symbol or name: in an amount, in a column of its own, or in a header."""

from __future__ import annotations

import re
import unicodedata

from shop_sm.model.currencies import DECIMALS

SYMBOLS = {
    "$": "USD CAD AUD NZD SGD HKD MXN ARS CLP COP TWD", "US$": "USD", "C$": "CAD", "CA$": "CAD", "A$": "AUD",
    "AU$": "AUD", "NZ$": "NZD", "HK$": "HKD", "S$": "SGD", "MX$": "MXN", "NT$": "TWD", "R$": "BRL", "€": "EUR",
    "£": "GBP", "¥": "JPY CNY", "₹": "INR", "₩": "KRW", "₺": "TRY", "₽": "RUB", "₪": "ILS", "₴": "UAH", "฿": "THB",
    "₫": "VND", "₱": "PHP", "₦": "NGN", "KR": "SEK NOK DKK ISK", "ZŁ": "PLN", "KČ": "CZK", "円": "JPY", "RMB": "CNY",
    "EURO": "EUR", "EUROS": "EUR", "YEN": "JPY",
}  # fmt: skip
ORDINARY_WORDS = ("ALL", "BAM", "BOB", "CUP", "GEL", "MAD", "MOP", "PEN", "SOS", "TOP", "TRY")
"""Currency codes that are also words, as in the header ``Total (all)``."""
WORD = re.compile(r"(?:(?<![^\W_])in[\W_]+?)?((?<![A-Za-z])[A-Z]{1,2}\$|[^\W\d_]+|\S)", re.IGNORECASE)


def currencies_of(unit: str) -> list[str]:
    """Return the ISO 4217 codes that a code, symbol or name can stand for. Other text has none."""
    unit = unicodedata.normalize("NFKC", unit).strip().upper().rstrip(".")
    return [unit] if unit in DECIMALS else SYMBOLS.get(unit, "").split()


def split_unit(header: str) -> tuple[str, str]:
    """Split a header into its name and its currency, which may be empty: ``Price in EUR`` gives ``Price``, ``EUR``."""
    header = re.sub("(?<=[a-z])(?=[A-Z]{3}$)", " ", header)
    for match in reversed(list(WORD.finditer(header))):
        unit = match[1]
        is_word = unit.upper() in ORDINARY_WORDS and not unit.isupper()
        if (currencies_of(unit) and not is_word) or unicodedata.category(unit[0]) == "Sc":
            return (header[: match.start()] + header[match.end() :]).strip(), unit
    return header, ""
