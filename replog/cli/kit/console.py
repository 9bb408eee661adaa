"""Escape control characters in text that is printed to a console.

Names, ids and error texts come from users and untrusted peers. Once escaped, a name cannot move the cursor or reverse
the text direction.
"""

import re

_HIDDEN = "\x00-\x09\x0b-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ufeff\ud800-\udfff"
"""Characters to escape: control characters except newline, Unicode separators, bidi controls, BOM and surrogates."""
_hidden = re.compile(f"[{_HIDDEN}]")
_hidden_in_line = re.compile(f"[{_HIDDEN}\n]")


def shown(text: str, *, is_line: bool = True) -> str:
    r"""Escape the control characters in ``text``, such as ESC to ``\x1b``. Keep newlines if ``is_line`` is false."""
    return (_hidden_in_line if is_line else _hidden).sub(_escape, text)


def shown_in_json(text: str) -> str:
    r"""Escape the control characters in serialised JSON, as in ``\u202e``.

    The decoded value does not change, because these characters can occur only inside JSON strings.
    """
    return _hidden.sub(lambda found: f"\\u{ord(found.group()):04x}", text)


def _escape(found: re.Match[str]) -> str:
    return found.group().encode("unicode_escape").decode()
