"""Replaces the secret arguments of a request with blanks, once the leader has run it (L8).

The leader may lack the method, or have other types for it. So this follows the types only as far as the data fits them,
and goes by names elsewhere. For that case, a request lists the names that its caller's class marks. No user code runs.
"""

import datetime
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from decimal import Decimal
from functools import cache, cached_property, lru_cache
from typing import Any, Final, NamedTuple
from uuid import UUID

import msgspec

from replog.apply.idempotency_table import encode_keyed
from replog.service.values.secret_values import (
    NAME_PARTS,
    SECRET_MARK,
    has_mark,
    is_secret_name,
    masked_error,
    masked_rejection,
    named_shapes,
)
from replog.service.values.value_codecs import (
    ANY,
    INT,
    Choice,
    Dynamic,
    Fixed,
    Items,
    Nullable,
    Pairs,
    Shape,
    Union,
    pack,
    unpack,
)

from .methods import KeyedRequest, Method, Request, decode_request, with_secrets_item

BLANK: Final = "<secret>"
_BLANKED_END: Final = pack(BLANK)
"""How a request ends once it has been blanked."""
_BLANKS: Final[Mapping[type, Any]] = {
    str: BLANK,
    bytes: BLANK.encode(),
    bool: False,
    float: 0.0,
    Decimal: "0",
    UUID: bytes(16),
    datetime.datetime: "1970-01-01T00:00:00+00:00",
    datetime.date: "1970-01-01",
    datetime.time: "00:00:00",
}
"""The plain data that replaces a secret of each class. The other scalars are stored as integers, and get 0."""
_TEXTS: Final = (str, bytes, UUID)
_NUMBER_MIN: Final = 1000
"""A smaller number in a rejection may equal a secret by chance."""


def is_blanked(payload: bytes) -> bool:
    """Return whether a logged command lacks a secret, so that it cannot run again."""
    return payload.endswith(_BLANKED_END)


class Blanked(NamedTuple):
    """A request as the log gets it, and each scalar that it lacks with its blank."""

    payload: bytes
    secrets: dict[Any, Any]

    @property
    def public(self) -> str:
        return self.payload.decode(errors="replace")


class SecretArguments:
    """Finds the secrets in the requests to one service.

    Args:
        forms: Returns each form of each method, including those of the previous classes.
        form_of: Takes a method's name and a version, and returns the form that this version's callers use.
    """

    def __init__(self, forms: Callable[[], Iterable[Method]], form_of: Callable[[str, int], Method]) -> None:
        self._forms = forms
        self._form_of = form_of

    @cached_property
    def _marked(self) -> dict[str, frozenset[str]]:
        """The marked names of each method that has some, in any form."""
        found: dict[str, frozenset[str]] = {}
        for form in self._forms():
            with suppress(TypeError):  # an overridden method that never runs needs no annotations
                if form.marked_names:
                    found[form.name] = form.marked_names.union(found.get(form.name, ()))
        return found

    @cached_property
    def are_declared(self) -> bool:
        """Whether any parameter or nested field is secret by its type or by its name."""
        names: set[str] = set()
        for form in self._forms():
            with suppress(TypeError):
                names.update(name for name, _ in named_shapes(form.parameters))
        return bool(self._marked) or any(map(is_secret_name, names))

    @cached_property
    def _hints(self) -> list[bytes]:
        return [*NAME_PARTS, *(name.encode().lower() for name in self._marked)]

    def may_have_secret(self, data: bytes) -> bool:
        """Return False if encoded requests surely have no secret. Most batches cost only this search."""
        return any(map(data.lower().__contains__, self._hints))

    def blank(self, payload: bytes) -> Blanked:
        """Replace a request's secrets. If it has any, also replace its idempotency key, which keys their hashes."""
        if not self.may_have_secret(payload):
            return Blanked(payload, {})
        try:
            request = decode_request(payload)
            secrets: dict[Any, Any] = {}
            arguments = self._blank_arguments(request, secrets)
            if not secrets:
                return Blanked(payload, {})
            _, _, *rest = unpack(request.inner if isinstance(request, KeyedRequest) else payload)
            blanked = with_secrets_item(pack((request.method, arguments, *rest)), BLANK)
        except ValueError, RecursionError:  # nothing tells which part is the secret
            return Blanked(_BLANKED_END, {})
        if isinstance(request, KeyedRequest):
            blanked = encode_keyed(blanked, BLANK, request.scope)
        return Blanked(blanked, secrets)

    def _blank_arguments(self, request: Request, secrets: dict[Any, Any]) -> dict[str, Any]:
        marked = self._marked.get(request.method, frozenset())
        match request.secrets:
            case {"secret": list(names)}:
                marked = marked.union(name for name in names if type(name) is str)
        try:
            method = self._form_of(request.method, request.version)
            parameters = method.parameters
            typed = method.marked_names
        except LookupError, TypeError:
            parameters = {}
            typed = frozenset()
        return _Walk(marked, typed, secrets).fields(request.arguments, parameters, is_secret=False)

    def mask_error(self, payload: bytes, text: bytes) -> bytes:
        """Return the ``error_text`` of a failed call without the secrets, which it may quote as KeyError does."""
        blanked = self.blank(payload)
        if not blanked.secrets:
            return text
        name, colon, message = text.decode().partition(": ")
        return f"{name}{colon}{masked_error(message, blanked.secrets, blanked.public)}".encode()

    def mask_rejection(self, payload: bytes, reply: bytes) -> bytes:
        """Return the reply of a rejected command without the secrets in the rejection's arguments and attributes."""
        blanked = self.blank(payload)
        if not blanked.secrets:
            return reply
        status, (name, arguments, (tag, attributes), version) = unpack(reply)
        attributes = [[key, _masked_detail(value, blanked)] for key, value in attributes]
        return pack((status, (name, _masked_detail(arguments, blanked), (tag, attributes), version)))


def _masked_detail(plain: Any, blanked: Blanked) -> Any:
    """Mask the texts in the plain data of a rejection, except those that name a class or a field."""
    match plain:
        case [str(tag), value] if tag in ANY.by_name:
            return [tag, _masked_detail(value, blanked)]
        case [str(class_name), value, None]:
            return [class_name, _masked_detail(value, blanked), None]
        case list():
            return [_masked_detail(item, blanked) for item in plain]
        case dict():
            return {name: _masked_detail(value, blanked) for name, value in plain.items()}
        case str() if blanked.secrets.get(plain, BLANK) == BLANK:  # a date, for example, needs its own blank
            return masked_rejection(plain, blanked.secrets, blanked.public)
        case bytes() if plain.decode(errors="replace") in blanked.secrets:
            return _BLANKS[bytes]
        case int() | float() if abs(plain) < _NUMBER_MIN:
            return plain
        case str() | bytes() | int() | float():
            return blanked.secrets.get(plain, plain)
    return plain


class _Marks(NamedTuple):
    """Whether a type is marked as secret as a whole, and whether any type within it is."""

    on_whole: bool
    anywhere: bool


@lru_cache(maxsize=1024)
def _marks_of(shape: Shape | None) -> _Marks:
    if shape is None:
        return _Marks(False, False)
    on_whole = SECRET_MARK in shape.constraints or any(map(has_mark, shape.alternatives))
    return _Marks(on_whole, any(map(has_mark, shape.walk())))


class _Walk:
    """Copies plain data, with a blank of the same type for each secret scalar.

    In its methods, ``is_secret`` says that everything in the value is secret, and ``is_named`` that its texts are.

    Args:
        marked: The names that the caller or any form of the method marks.
        typed: Those of them whose marks the walk will find in the shapes.
        secrets: Receives each replaced scalar with its blank.
    """

    def __init__(self, marked: Collection[str], typed: Collection[str], secrets: dict[Any, Any]) -> None:
        self._marked = marked
        self._typed = typed
        self._secrets = secrets
        self._is_secret_name = cache(is_secret_name)  # each record of a list has the same names

    def fields(self, plain: dict[Any, Any], shapes: Mapping[str, Shape], is_secret: bool) -> dict[Any, Any]:
        """Copy a call's arguments or a record's fields."""
        copied = {}
        for name, value in plain.items():
            is_marked = name in self._marked and not (name in shapes and name in self._typed)
            copied[name] = self._value(value, shapes.get(name), is_secret or is_marked, self._is_secret_name(name))
        return copied

    def _value(self, plain: Any, shape: Any, is_secret: bool, is_named: bool) -> Any:
        if plain is None:
            return None
        marks = _marks_of(shape)
        if type(plain) not in (list, dict):
            is_secret |= marks.anywhere
            return self._scalar(plain, shape and shape.present, is_secret, is_named) if is_secret or is_named else plain
        is_secret |= marks.on_whole
        if type(plain) is dict and hasattr(shape, "shapes"):
            return self.fields(plain, shape.shapes, is_secret)
        match shape, plain:
            case Nullable(), _:
                return self._value(plain, shape.present, is_secret, is_named)
            case Union() | Dynamic(), [str(tag), value] if member := shape.by_name.get(tag):
                return [tag, self._value(value, member, is_secret, is_named)]
            case Items(), list():
                return [self._value(item, shape.parts[0], is_secret, is_named) for item in plain]
            case Fixed(), list() if len(plain) == len(shape.parts):
                return [self._value(*pair, is_secret, is_named) for pair in zip(plain, shape.parts, strict=True)]
            case Pairs(), list() if all(type(item) is list and len(item) == 2 for item in plain):
                return [self._pair(item, shape.parts, is_secret, is_named) for item in plain]
        is_secret |= marks.anywhere  # the value does not fit its type
        match plain:
            case dict():
                return self.fields(plain, {}, is_secret)
            case [key, _] if is_secret_name(_text_of(key)) and not (is_secret or is_named):
                return self._pair(plain, (None, None), is_secret, is_named)
        return [self._value(item, None, is_secret, is_named) for item in plain]

    def _pair(self, pair: list[Any], shapes: Any, is_secret: bool, is_named: bool) -> list[Any]:
        """Copy an item of a mapping, whose key names its value."""
        key, value = pair
        is_named |= is_secret_name(_text_of(key))
        return [self._value(key, shapes[0], is_secret, False), self._value(value, shapes[1], is_secret, is_named)]

    def _scalar(self, plain: Any, shape: Shape | None, is_secret: bool, is_named: bool) -> Any:
        cls = type(plain)
        if shape is not None and type(_BLANKS.get(shape.first_class)) is cls:  # such as a date, which is stored as text
            cls = shape.first_class
        choices = shape.plains if isinstance(shape, Choice) else []
        is_text = cls in _TEXTS and plain not in choices
        if not (is_secret or (is_named and is_text)):
            return plain
        secret = INT.structure(plain) if cls is msgspec.msgpack.Ext else plain
        blank = self._secrets[secret] = choices[0] if choices else _BLANKS.get(cls, 0)
        return blank


def _text_of(key: Any) -> Any:
    """Return a mapping's key without the tag that a text has in ``Any``."""
    match key:
        case ["str", text]:
            return text
    return key
