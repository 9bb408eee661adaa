"""Field validation for commands, and Unicode normalisation for clients.

The checks return a refusal or None. They do not depend on the locale, Unicode tables or the Python version.

Keyboards encode an accented letter either as one character or as several. The state machine compares bytes, because
Unicode tables change between Python versions, so clients normalise names and passwords before sending them. Names are
normalised more strictly than passwords, so that one customer's name cannot look like another's.
"""

from __future__ import annotations

import re
import unicodedata

from shop_sm.limits import IDENTIFIER_CHARS_MAX, NAME_BYTES_MAX
from shop_sm.results import InvalidField

from .currencies import DECIMALS

IDENTIFIER = re.compile(r"[A-Za-z0-9][A-Za-z0-9._~:@+-]*")
IDENTIFIER_WORDS = "A-Z a-z 0-9 . _ ~ : @ + - and begin with a letter or a digit"


def is_identifier(text: str) -> bool:
    """Return whether ``text`` is a valid ID: safe without escaping in a key, a command line and a URL path."""
    return len(text) <= IDENTIFIER_CHARS_MAX and IDENTIFIER.fullmatch(text) is not None


def may_be_stored(text: str) -> bool:
    """Return whether a stored record could have ``text`` as its ID.

    This check is more lenient than ``is_identifier``, because older records have IDs that today's rules reject.
    """
    return 0 < len(text) <= IDENTIFIER_CHARS_MAX and text.isascii() and text.isprintable()


def identifier_refusal(field: str) -> InvalidField:
    return InvalidField(field, f"must be 1 to {IDENTIFIER_CHARS_MAX} of {IDENTIFIER_WORDS}")


def check_name(text: str) -> InvalidField | None:
    if text and len(text.encode()) <= NAME_BYTES_MAX:
        return None
    return InvalidField("name", f"must be 1 to {NAME_BYTES_MAX} bytes of UTF-8")


def check_currency(text: str) -> InvalidField | None:
    if text in DECIMALS:
        return None
    return InvalidField("currency", "must be one of ISO 4217, like USD")


def short(text: str) -> str:
    """Truncate rejected input to the maximum length of an ID, for quoting in a reply."""
    return text[:IDENTIFIER_CHARS_MAX]


INVISIBLE = re.compile("[\u034f\u115f\u1160\u17b4\u17b5\u180b-\u180f\u3164\ufe00-\ufe0f\uffa0\U000e0100-\U000e01ef]")
"""Matches invisible characters that are not in Unicode's control or format categories."""

BLANK = "\u2800"
"""The blank Braille pattern, which looks like a space although Unicode does not classify it as one."""


def normalize_text(text: str) -> str:
    """Normalise text to NFC, the composed form that most keyboards produce."""
    return unicodedata.normalize("NFC", text)


def normalize_name(text: str) -> str:
    """Normalise a name: apply NFKC, collapse whitespace and remove invisible characters.

    The result is empty if the name has no visible characters. Lone surrogates are preserved, so encoding fails later.
    """
    for _ in range(2):  # removing an invisible character can make its neighbours compose
        text = unicodedata.normalize("NFKC", text).replace(BLANK, " ")
        text = " ".join(INVISIBLE.sub("", text).split())
        text = "".join(letter for letter in text if unicodedata.category(letter) not in ("Cc", "Cf"))
    return text
