"""One spelling for what people type twice, on two devices.

Some keyboards write a letter with its marks as one character, others as several; both look the same. The state machine
compares bytes, because Unicode's tables grow with each Python, so whoever makes an account spells it the same way.
Of a name there is more to that than of a password: nobody may have one that looks like another customer's.
"""

from __future__ import annotations

import re
import unicodedata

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
