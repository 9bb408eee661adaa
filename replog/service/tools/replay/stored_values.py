"""Decodes the calls, replies, keys and rows of a replay to JSON data, with the state machine's own classes.

The bytes may come from other code than the given class, so decoding never fails. What does not fit the declared types
is shown as it is stored, and a plain state machine's bytes are shown as text or in hex.
"""

import json
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import Any

from replog.errors import ConfigError, Rejected
from replog.service.calls.methods import Method, Request, decode_request, is_rejection
from replog.service.calls.rejections import shown_attributes
from replog.service.class_members import Layout
from replog.service.tools.json import json_form
from replog.service.tools.json.cli_values import closest
from replog.service.values import keys
from replog.service.values.codec_rules import NEEDS_VERSION_12
from replog.service.values.value_codecs import ANY, BYTES, Shape, pack, unpack
from replog.state_machine import KEY_BYTES_MAX, StateMachine


def as_text(data: Any) -> str:
    """Format JSON data as one line."""
    return json.dumps(data, ensure_ascii=False)


def call_text(method: str, arguments: dict[str, Any]) -> str:
    """Format a call as in Python, with its arguments in JSON."""
    return f"{method}({', '.join(f'{name}={as_text(value)}' for name, value in arguments.items())})"


def only_key(key_type: str) -> str:
    """Return the key to use when the command line gives none.

    Only a ``Table[None, V]``, which holds a single value, needs no key. For any other, raise ``ConfigError``.
    """
    if key_type != "None":
        raise ConfigError(f"name the row's key after the table; its type is {key_type}.")
    return "null"


def layouts_of(machine: StateMachine) -> Iterator[Layout]:
    """Yield the layouts of a service's class and of its previous classes. A plain state machine has none."""
    layout: Layout | None = getattr(machine, "_replog_layout", None)
    while layout is not None:
        yield layout
        layout = layout.previous


def _first_of(data: bytes, *decoders: Callable[[], Any]) -> Any:
    """Return the result of the first decoder that does not raise, or else ``data`` as text or hex."""
    for decode in decoders:
        with suppress(Exception):  # a constructor may raise anything
            return decode()
    return json_form.to_json(BYTES, data)


def _typed(shape: Shape, plain: Any, is_exact: bool) -> Any:
    value = shape.structure(plain)
    if is_exact and pack(shape.unstructure(value)) != pack(plain):
        raise ValueError("the type hides a part of the stored value")
    return json_form.to_json(shape, value)


class StoredValues:
    """Decodes what one state machine reads and writes. A ``version`` is the one that was in force at the time.

    Args:
        is_exact: Show a value as it is stored if the declared type would hide a part of it, such as a removed field.
    """

    def __init__(self, machine: StateMachine, *, is_exact: bool = False) -> None:
        self._layouts = list(layouts_of(machine))
        self._is_exact = is_exact
        self._tables = {**one.tables for one in reversed(self._layouts)}
        self._names = {table._prefix[:-1]: name for name, table in self._tables.items()}
        self.is_service = bool(self._layouts)

    def stored_key(self, table: str, key: str | None) -> bytes:
        """Return the stored key for a table's name and a key from the command line.

        A plain state machine has no tables. Its stored key is the bytes of ``table`` followed by those of ``key``.

        Raises:
            ConfigError: There is no such table, or the key does not fit it.
        """
        try:
            if not self.is_service:
                stored = b"".join(json_form.from_text(BYTES, text, "the key") for text in (table, key or ""))
            elif (found := self._tables.get(table)) is None:
                known = closest(table, self._tables) or f"; it has {', '.join(sorted(self._tables)) or 'none'}."
                raise ConfigError(f"{self._layouts[0].cls.__name__} has no table {table:.100}{known}")
            else:
                text = only_key(found._codec.key.name) if key is None else key
                stored = found._stored_key(json_form.from_text(found._codec.key, text, f"the key of {table}"))
        except (TypeError, ValueError) as error:
            raise ConfigError(f"{error}.") from None
        if not 0 < len(stored) <= KEY_BYTES_MAX:
            raise ConfigError(f"a stored key has 1 to {KEY_BYTES_MAX} bytes, not {len(stored):,}.")
        return stored

    def table_of(self, stored_key: bytes) -> str | None:
        """Return the name of a row's table, None for an index entry, or "" for a key of a plain state machine."""
        return self._names.get(stored_key.partition(b"/")[0]) if self.is_service else ""

    def key(self, stored_key: bytes) -> Any:
        """Return a row's key, or the value of an index entry."""
        if not self.is_service:
            return _first_of(stored_key)

        def typed() -> Any:
            table = self._tables[self.table_of(stored_key) or ""]
            return json_form.to_json(table._codec.key, table._key_of(stored_key))

        return _first_of(
            stored_key, typed, lambda: json_form.untyped_to_json(keys.decode(stored_key.partition(b"/")[2]))
        )

    def name(self, stored_key: bytes) -> str:
        """Return a key as text, such as ``invoices[7]``, or ``invoices#by_customer["ann"]`` for an index entry."""
        if not self.is_service:
            return as_text(self.key(stored_key))
        return f"{stored_key.partition(b'/')[0].decode(errors='replace')}[{as_text(self.key(stored_key))}]"

    def row(self, stored_key: bytes, data: bytes | None, version: int) -> Any:
        """Decode a stored value: a row, or for an index entry the key of its row. Return None if ``data`` is None."""
        if data is None:
            return None
        if not self.is_service:
            return _first_of(data)
        if (name := self.table_of(stored_key)) is None:
            return _first_of(data, lambda: json_form.untyped_to_json(keys.decode(data)))

        def typed() -> Any:
            row_version, plain = unpack(data)
            table = self._layouts[0].at(version).tables.get(name, self._tables[name])
            return _typed(table._row_shape(row_version), plain, self._is_exact)

        return _first_of(data, typed, lambda: json_form.untyped_to_json(unpack(data)[1]))

    def call(self, payload: bytes, version: int, *, is_timer: bool = False) -> tuple[str, dict[str, Any]]:
        """Return the method that a command calls, and its arguments. A plain command is ``apply`` with a payload."""
        request = method = None
        if self.is_service:
            with suppress(ValueError, LookupError):
                request = decode_request(payload)
                method = self._method(request, version, is_timer)
        if request is None:
            return "apply", {"payload": _first_of(payload)}
        shapes = {} if method is None else method.parameters
        given = request.arguments
        given.pop(NEEDS_VERSION_12, None)

        def argument(name: str) -> Any:
            typed = partial(_typed, shapes.get(name, ANY), given[name], self._is_exact)
            return _first_of(pack(given[name]), typed, partial(json_form.untyped_to_json, given[name]))

        names = [*(() if method is None else method.signature.parameters), *given]
        return request.method, {name: argument(name) for name in dict.fromkeys(names) if name in given}

    def _method(self, request: Request, version: int, is_timer: bool = False) -> Method:
        layout = self._layouts[0]
        return (
            layout.timer_method(request, version) if is_timer else layout.form(request.method, version, request.version)
        )

    def reply(self, payload: bytes, reply: bytes, version: int) -> dict[str, Any]:
        """Return a service's reply to the command ``payload``, as ``{"result": ...}`` or ``{"rejected": ...}``."""

        def typed() -> Any:
            method = self._method(decode_request(payload), version)
            if not is_rejection(reply):
                return _typed(method.result, unpack(reply)[1], self._is_exact)
            try:
                method.decode_reply(reply)
            except Rejected as rejection:
                attributes = shown_attributes(rejection)
                shown = {"name": rejection.rejection_name, "args": rejection.args}
                return json_form.untyped_to_json(shown | ({"attributes": attributes} if attributes else {}))

        value = _first_of(reply, typed, lambda: json_form.untyped_to_json(unpack(reply)[1]))
        return {"rejected" if is_rejection(reply) else "result": value}
