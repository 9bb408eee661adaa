"""Recognise a currency by its code, symbol or name: in an amount, in a column of its own, or in a header."""

import re
import unicodedata

from shop_sm.model.currencies import DECIMALS

SYMBOLS = {
    "$": "USD CAD AUD NZD SGD HKD MXN ARS CLP COP TWD BBD BMD BND BSD BZD DOP FJD GYD JMD KYD LRD NAD SBD SRD TTD "
         "UYU XCD",
    "US$": "USD", "C$": "CAD", "CA$": "CAD", "A$": "AUD",
    "AU$": "AUD", "NZ$": "NZD", "HK$": "HKD", "S$": "SGD", "MX$": "MXN", "NT$": "TWD", "R$": "BRL", "€": "EUR",
    "£": "GBP", "¥": "JPY CNY", "₹": "INR", "₩": "KRW", "₺": "TRY", "₽": "RUB", "₪": "ILS", "₴": "UAH", "฿": "THB",
    "₫": "VND", "₱": "PHP", "₦": "NGN", "KR": "SEK NOK DKK ISK", "ZŁ": "PLN", "KČ": "CZK", "円": "JPY", "RMB": "CNY",
    "EURO": "EUR", "EUROS": "EUR", "YEN": "JPY", "元": "CNY TWD",
}  # fmt: skip
ABBREVIATIONS = {
    "FR": "CHF", "SFR": "CHF", "FT": "HUF", "LEI": "RON MDL", "R": "ZAR", "RM": "MYR", "RP": "IDR",
    "RS": "INR PKR LKR NPR", "TL": "TRY",
}  # fmt: skip
"""These name a currency only beside a number. Elsewhere they have other meanings, as in ``Price per ft``."""
CURRENCY_HINT = re.compile(
    r"\b(?:Ft|Fr|(?i:rs|rm|rp|tl|sfr|lei|sterling|canadian|australian|kron(?:a|e|er|or)|reais|won|yuan|baht|naira"
    r"|(?:pound|rupee|rupiah|peso|franc|rand|ringgit|forint|z[lł]oty|lira|ro?uble|dinar|dirham|shekel|shilling)s?))\b"
    r"|\(R\)"
)
"""Words that suggest a currency other than USD. Most stand for several currencies, or have a second meaning."""
PER_MEASURE = re.compile(r"(?:\bper\b|/).*?(?=[(\[]|\bin\b|$)", re.IGNORECASE)
ORDINARY_WORDS = ("ALL", "BAM", "BOB", "CUP", "GEL", "MAD", "MOP", "PEN", "SOS", "TOP", "TRY")
"""Currency codes that are also words, as in the header ``Total (all)``."""
AMBIGUOUS_CODES = ("KR", "PHP", *ORDINARY_WORDS)
"""Currencies that are also a country, a topic or a product."""
WORD = re.compile(r"(?:(?<![^\W_])in[\W_]+?)?((?<![A-Za-z])[A-Z]{1,2}\$|[^\W\d_]+|\S)", re.IGNORECASE)
TITLE_UNIT = re.compile(r"(?:\bin |\bcurrency\W+?|[(\[])([^\s\d(),.:;\]]+)(?![^\s),.:;\]])", re.IGNORECASE)


def currencies_of(unit: str) -> list[str]:
    """Return the ISO 4217 codes that a code, symbol or name can stand for. Other text has none."""
    unit = unicodedata.normalize("NFKC", unit).strip().upper().rstrip(".")
    return [unit] if unit in DECIMALS else SYMBOLS.get(unit, "").split()


def currencies_of_amount(unit: str) -> list[str]:
    """Return the ISO 4217 codes that the upper-case text before or after a number can stand for."""
    return currencies_of(unit) or ABBREVIATIONS.get(unit, "").split()


def unit_of_title(title: str) -> str:
    """Return the currency that a title such as ``Prices in EUR`` gives for its table, or an empty string."""
    units = (unit for unit in TITLE_UNIT.findall(title) if unit.upper() not in AMBIGUOUS_CODES)
    return next(filter(currencies_of, units), "")


def hints_at_currency(header: str) -> bool:
    """Return whether a header may name a currency, as ``Price (pounds)`` does and ``Price per pound`` does not."""
    return bool(CURRENCY_HINT.search(PER_MEASURE.sub("", header.replace("_", " "))))


def split_unit(header: str) -> tuple[str, str]:
    """Split a header into its name and its currency, which may be empty: ``Price in EUR`` gives ``Price``, ``EUR``."""
    header = re.sub("(?<=[a-z])(?=[A-Z]{3}$)", " ", header)
    units = []
    for match in reversed(list(WORD.finditer(header))):
        unit = match[1]
        is_word = unit.upper() in ORDINARY_WORDS and not unit.isupper()
        if (currencies_of(unit) and not is_word) or unicodedata.category(unit[0]) == "Sc":
            header = header[: match.start()] + header[match.end() :]
            units.append(unit)
    return header.strip(), min(units, key=lambda unit: len(currencies_of(unit)) != 1, default="")  # CAD, not $
