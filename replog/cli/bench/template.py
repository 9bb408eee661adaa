"""Text with placeholders, such as ``order-{n}``, that get a new value in each call."""

import random
import re
import uuid
from collections.abc import Callable

from replog.errors import ConfigError

type Draw = Callable[[int, int], int]
"""Chooses a number between two bounds, both included."""
draw_random: Draw = random.Random().randint

_PLACEHOLDER = re.compile(r'(\{\{[A-Za-z][^{}"\s]*\}\}|\{[A-Za-z][^{}"\s]*\})')
"""A word in single or double braces. No JSON object looks like that."""
_RANDOM = re.compile(r"\{random:(-?[0-9]{1,18}):(-?[0-9]{1,18})\}")


class Template:
    """An argument or a payload with placeholders.

    Args:
        run: The value of ``{run}``.
        is_hex: Whether the text is hexadecimal. A number then becomes 8 big-endian bytes, and a UUID 16 bytes.

    Raises:
        ConfigError: A placeholder is unknown or malformed.
    """

    def __init__(self, text: str, *, run: int, is_hex: bool = False) -> None:
        self._run = run
        self._is_hex = is_hex
        self._start, *rest = _PLACEHOLDER.split(text)
        self._parts = [(self._filler(word), after) for word, after in zip(rest[::2], rest[1::2], strict=True)]

    @property
    def has_placeholders(self) -> bool:
        return bool(self._parts)

    def fill(self, number: int, draw: Draw = draw_random) -> str:
        """Return the text for the call with this number."""
        text = self._start
        for filler, after in self._parts:
            text += filler(number, draw) + after
        return text

    def _filler(self, word: str) -> Callable[[int, Draw], str]:
        spell = _hex_digits if self._is_hex else str
        if word.startswith("{{"):
            return lambda _number, _draw: word[1:-1]
        match word:
            case "{n}":
                return lambda number, _draw: spell(number)
            case "{run}":
                return lambda _number, _draw: spell(self._run)
            case "{uuid}":
                return lambda _number, _draw: uuid.uuid4().hex if self._is_hex else str(uuid.uuid4())
        if bounds := _RANDOM.fullmatch(word):
            low, high = map(int, bounds.groups())
            if low > high:
                raise ConfigError(f"{word} has no values; write the lower bound first.")
            return lambda _number, draw: spell(draw(low, high))
        raise ConfigError(
            f"{word:.100} is not a placeholder; write {{n}}, {{random:LOW:HIGH}}, {{uuid}} or {{run}}, "
            "or double the braces to send them as text."
        )


def _hex_digits(number: int) -> str:
    return number.to_bytes(8, signed=True).hex()
