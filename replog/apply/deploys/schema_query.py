"""The built-in query through which ``replog schema`` reads what a node's check at start would read.

The command has the new code and the node has the state, so the command runs the check on pages of that state. The
answers hold user data, so they need the same role as any query.
"""

from collections.abc import Callable, Iterable
from typing import Final, Literal

import msgspec

from replog.apply.execution.state_access import scan_range
from replog.apply.timers.timer_table import scan_timers
from replog.storage.state.interface import StateStore

from .state_compatibility_check import DESCRIPTION_KEY
from .versions import Versions, read_versions

SCHEMA_QUERY: Final = b"\xc1replog?schema"
"""Precedes a ``SchemaRequest``. Neither UTF-8 nor MessagePack uses the first byte."""
PAGE_ITEMS_MAX: Final = 1_000
type _EndsPage = Callable[[int, int], bool]
"""Returns whether a page ends after so many items and bytes."""


class SchemaRequest(msgspec.Struct, array_like=True, frozen=True):
    """Asks for the description, or for up to ``count`` rows or timers that have ``prefix``, from ``start`` on."""

    subject: Literal["description", "rows", "timers"]
    prefix: bytes = b""
    start: bytes = b""
    count: int = 0


class SchemaAnswer(msgspec.Struct, array_like=True, frozen=True):
    """The answer to a ``SchemaRequest``.

    Attributes:
        machine: The state machine's class, as ``module:Class``.
        items: Keys with their rows, or the names of timers with their payloads. Empty if there are no more.
    """

    machine: str
    versions: Versions
    description: bytes | None = None
    items: list[tuple[bytes, bytes]] = []


def answer_query(store: StateStore, machine: str, query: bytes, ends_page: _EndsPage) -> bytes:
    """Return the encoded ``SchemaAnswer``. Raise ``msgspec.DecodeError`` if the request is malformed."""
    request = msgspec.msgpack.decode(query[len(SCHEMA_QUERY) :], type=SchemaRequest)
    description = None
    items = []
    if request.subject == "description":
        description = store.get_record(DESCRIPTION_KEY)
    elif request.subject == "rows":
        items = _page(store.scan(*scan_range(request.prefix, request.start, None)), request.count, ends_page)
    else:
        timers = scan_timers(store, request.prefix, request.start)
        items = _page(((timer.name, timer.payload) for timer in timers), request.count, ends_page)
    return msgspec.msgpack.encode(SchemaAnswer(machine, read_versions(store), description, items))


def _page(items: Iterable[tuple[bytes, bytes]], count: int, ends_page: _EndsPage) -> list[tuple[bytes, bytes]]:
    """Return the first keys and values of ``items``: at most ``count``, and fewer if ``ends_page`` says so."""
    page = []
    size = 0
    for key, value in items:
        page.append((key, value))
        size += len(key) + len(value)
        if len(page) >= min(count, PAGE_ITEMS_MAX) or ends_page(len(page), size):
            break
    return page
