"""The bounds of single fields, checked the same way by every command.

A check answers a refusal or None. Nothing here depends on locale, on Unicode tables or on the Python version.

One spelling for what people type twice, on two devices.

Some keyboards write a letter with its marks as one character, others as several; both look the same. The state machine
compares bytes, because Unicode's tables grow with each Python, so whoever makes an account spells it the same way.
Of a name there is more to that than of a password: nobody may have one that looks like another customer's.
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
    """Safe in keys, as a word of a command line and as a part of a URL's path: no option, no folder, no escapes."""
    return len(text) <= IDENTIFIER_CHARS_MAX and IDENTIFIER.fullmatch(text) is not None


def may_be_stored(text: str) -> bool:
    """Whether a record may have this id. Ids were less strict once, and what was stored then is found and changed."""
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
    """What of a rejected text goes into an answer: enough to recognise it, never more than an identifier's length."""
    return text[:IDENTIFIER_CHARS_MAX]


UNSEEN = re.compile("[\u034f\u115f\u1160\u17b4\u17b5\u180b-\u180f\u3164\ufe00-\ufe0f\uffa0\U000e0100-\U000e01ef]")
"""Letters, marks and signs that show nothing, beside the characters for control and format."""

BLANK = "\u2800"
"""Braille without a dot: no space to Unicode, and one to whoever looks."""


def one_spelling(text: str) -> str:
    """Composed letters (NFC), as most keyboards write them."""
    return unicodedata.normalize("NFC", text)


def one_name(text: str) -> str:
    """As it is seen: wide and raised letters as plain ones (NFKC), one space between words, nothing that shows nothing.

    Empty if there is nothing to see. Bytes that are no text stay in it, for whoever encodes it to refuse.
    """
    for _ in range(2):  # what was parted by something unseen may belong together
        text = unicodedata.normalize("NFKC", text).replace(BLANK, " ")
        text = " ".join(UNSEEN.sub("", text).split())
        text = "".join(letter for letter in text if unicodedata.category(letter) not in ("Cc", "Cf"))
    return text
