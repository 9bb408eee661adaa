"""Which values are *secret*, and how to remove them from a message. ``calls.secret_arguments`` applies this (L8).

In the text of ``CommandFailed``, a mask replaces a secret, or six or more of its characters. In a rejection, it
replaces only the whole secret. One that could be an ordinary word is replaced there only if it is in quotes or stands
alone.
"""

import json
import re
import sys
from collections.abc import Iterable, Mapping
from typing import Annotated, Any, Final
from uuid import UUID

from .record_codecs import Record, records_in
from .value_codecs import Constraint, Shape

SECRET_MARK: Final = Constraint("secret", True, None)

type Secret[T] = Annotated[T, SECRET_MARK]
"""Marks a parameter, or a field of one, whose value must stay out of the log.

For the caller, the method and a type checker, ``Secret[T]`` is ``T``. What the method stores or returns is not secret.
"""

NAME_PARTS: Final = (b"passw", b"passphrase", b"secret", b"api_key", b"apikey", b"private_key", b"_token")
"""Each secret name contains one of these."""
_SECRET_NAME: Final = re.compile(
    r"(passw(or)?ds?|passphrase|secret|api_?key|(secret|private)_key|(access|refresh|auth|api|session|reset)_token)"
    r"(\d|_?confirm|_?confirmation|_again|_repeat)?$",
    re.IGNORECASE,
)
_MASK: Final = "***"
_FRAGMENT_LENGTH: Final = 6
_PRINTABLE_MAX: Final = 10**sys.int_info.str_digits_check_threshold
_ORDINARY_WORD: Final = re.compile(r".{0,3}|[A-Za-z][a-z ]{0,11}", re.DOTALL)


class SecretText(Shape):
    """The codec for pydantic's ``SecretStr`` or ``SecretBytes``. A request has the text, as for ``stored``."""

    constraints = (SECRET_MARK,)

    def __init__(self, cls: Any, stored: Shape) -> None:
        self.name = stored.name
        self.classes = (*stored.classes, cls)
        self._cls = cls
        self._stored = stored

    def unstructure(self, value: Any) -> Any:
        return self._stored.unstructure(value.get_secret_value() if isinstance(value, self._cls) else value)

    def structure(self, plain: Any) -> Any:
        return self._cls(self._stored.structure(plain))


def is_secret_name(name: object) -> bool:
    """Return whether a text or bytes is secret under this name, without a mark."""
    return type(name) is str and _SECRET_NAME.search(name) is not None


def has_mark(shape: Shape) -> bool:
    """Return whether a type is marked as secret, or is a container of such a type. Records' fields do not count."""
    parts = () if isinstance(shape, Record) else shape.parts
    return SECRET_MARK in shape.constraints or any(map(has_mark, (*parts, *shape.alternatives)))


def marked_names(parameters: Mapping[str, Shape]) -> frozenset[str]:
    """Return the names of the parameters and nested fields that have a mark."""
    return frozenset(name for name, shape in named_shapes(parameters) if has_mark(shape))


def named_shapes(parameters: Mapping[str, Shape]) -> list[tuple[str, Shape]]:
    """Return the parameters and the fields that are nested in them, each with its name."""
    fields = (*record.shapes.items() for record in records_in(*parameters.values()))
    return [*parameters.items(), *fields]


def masked_error(text: str, secrets: Iterable[object], public: str = "") -> str:
    """Return an error's message without the secrets, even if it has cut them short or changed their case.

    For the secret "Horse-battery", "no key 'horse-bat" becomes "no key '***". What ``public`` has is not masked.
    """
    spellings = _spellings(secrets)
    for spelling in spellings:
        text = _masked_word(text, spelling, public)
    known = "\0".join(spellings).lower()
    public = public.lower()
    characters = list(text)
    for start in range(len(text) - _FRAGMENT_LENGTH + 1):
        end = start + _FRAGMENT_LENGTH
        fragment = text[start:end].lower()
        if fragment in known and fragment not in public:
            characters[start:end] = "\0" * _FRAGMENT_LENGTH
    return re.sub("\0+", _MASK, "".join(characters))


def masked_rejection(text: str, secrets: Iterable[object], public: str) -> str:
    """Return a rejection's text without the secrets that it quotes in full.

    Programs read rejections, so a secret that could be an ordinary word must stand alone or in quotes. For the password
    "wrong", "wrong password" stays, and "'wrong' is too short" becomes "'***' is too short".
    """
    for spelling in _spellings(secrets):
        is_quoted = text == spelling or f"'{spelling}'" in text or f'"{spelling}"' in text
        if is_quoted or not _ORDINARY_WORD.fullmatch(spelling):
            text = _masked_word(text, spelling, public)
    return text


def _masked_word(text: str, word: str, public: str) -> str:
    if word not in text:
        return text
    pattern = re.escape(word)
    if len(word) < _FRAGMENT_LENGTH:
        pattern = rf"(?<!\w){pattern}(?!\w)"
    return text if re.search(pattern, public) else re.sub(pattern, _MASK, text)


def _spellings(secrets: Iterable[object]) -> list[str]:
    """Return the ways in which a message may show these values, longest first."""
    found = set()
    for secret in secrets:
        if type(secret) is str:
            encoded = secret.encode(errors="replace")
            found |= {secret, repr(secret)[1:-1], ascii(secret)[1:-1], json.dumps(secret)[1:-1], repr(encoded)[2:-1]}
        elif type(secret) is bytes:
            found |= {secret.decode(errors="replace"), repr(secret)[2:-1], secret.hex()}
            if len(secret) == 16:
                found.add(str(UUID(bytes=secret)))
        elif type(secret) is float or (type(secret) is int and abs(secret) < _PRINTABLE_MAX):
            found.add(str(secret))
    return sorted(found - {""}, key=lambda spelling: (-len(spelling), spelling))
