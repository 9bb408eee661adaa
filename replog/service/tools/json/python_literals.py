"""Converts the ``repr`` of Python's bytes and containers, which pandas writes into CSV, to the JSON form.

``ast.literal_eval`` gets only single strings. It could not be paused in a large container, and it would join the items
of NumPy's ``['a' 'b']``.
"""

import ast
import json
import re
from typing import Final

from replog.service.context import with_checkpoints

_ESCAPE: Final = r"""\\(?:[\\'nrt]|x[0-9a-f]{2})"""
_TEXT_ESCAPE: Final = rf"{_ESCAPE}|\\u[0-9a-f]{{4}}|\\U00(?:0[0-9a-f]|10)[0-9a-f]{{4}}"
_BYTES: Final = "|".join(rf"b{quote}(?:(?![{quote}\\])[ -~]|{_ESCAPE})*+{quote}" for quote in "'\"")
_STRING: Final = "|".join(rf"{quote}(?:[^{quote}\\\0\r\n]|{_TEXT_ESCAPE})*+{quote}" for quote in "'\"")
_TOKEN: Final = re.compile(rf"({_BYTES})|({_STRING})|(None|True|False|,?\)|[(\[\]{{}}:, ]|-?[0-9][0-9.e+-]*+)|(?s:.+)")
_IN_JSON: Final = {"None": "null", "True": "true", "False": "false", "(": "[", ")": "]", ",)": "]"}
_SET: Final = re.compile(r"(?:frozen)?set\(\)|frozenset\(\{(.*)\}\)|\{(.*)\}")


def bytes_as_json(text: str) -> str | None:
    """Return ``0x`` and the hex digits of a literal such as ``b'a'``, or None for other text."""
    return f"0x{ast.literal_eval(text).hex()}" if re.fullmatch(_BYTES, text) else None


def container_as_json(text: str, *, may_be_set: bool, may_have_bytes: bool) -> str | None:
    """Translate a list, tuple, dict or set token by token. Return None if it has a token that no such literal has."""
    if may_be_set and (found := _SET.fullmatch(text)):
        text = f"[{found[1] or found[2] or ''}]"
    if not text.startswith(("[", "(", "{")):
        return None
    parts = []
    for token in with_checkpoints(_TOKEN.finditer(text)):
        data, string, other = token.groups()
        if other:
            parts.append(_IN_JSON.get(other, other))
        elif string or (data and may_have_bytes):
            parts.append(json.dumps(bytes_as_json(data) if data else ast.literal_eval(string)))
        else:
            return None
    return "".join(parts)
