"""Fold text for searches.

The result depends on the Unicode tables of the Python version. That is harmless in a query, but no command may use
this module.
"""

import unicodedata

from shop_sm.limits import SHIP_TO_BYTES_MAX

_ACCENTS = range(0x300, 0x370)
_INVISIBLE = (0xAD, *range(0x200B, 0x2010), *range(0x202A, 0x202F), *range(0x2060, 0x206A), 0xFEFF)
_PLAIN = {"ø": "o", "ł": "l", "đ": "d", "ð": "d", "ħ": "h", "\u0131": "i", "æ": "ae", "œ": "oe", "þ": "th"}
"""The letters that Unicode does not decompose."""
_PUNCTUATION = {",": " ", "\u2018": "'", "\u2019": "'", "\u201c": '"', "\u201d": '"'}
_TABLE = str.maketrans(_PLAIN | _PUNCTUATION) | dict.fromkeys((*_ACCENTS, *_INVISIBLE))


def folded(text: str) -> str:
    """Remove letter case, accents, commas and line breaks: ``"Crème,\\nParis"`` gives ``"creme paris"``."""
    plain = unicodedata.normalize("NFKD", text).casefold().translate(_TABLE)
    return " ".join(unicodedata.normalize("NFC", plain).split())


def folded_search(text: str) -> str:
    """Fold what a user has typed. It is cut first, because normalising a long run of accents takes quadratic time."""
    return folded(text.strip()[: 2 * SHIP_TO_BYTES_MAX])
