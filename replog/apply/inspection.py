"""The queries that a node answers in place of the state machine: its kind, schema, stored rows and timers.

The answers have user data, so they are queries and not part of the status. Each does a bounded amount of work. Neither
UTF-8 nor MessagePack uses the first byte of a request. An answer has a prefix too, which clients remove.
"""

from collections.abc import Callable
from typing import Annotated, Final, NamedTuple, assert_never

import msgspec

from replog.state_machine import TIMER_NAME_BYTES_MAX
from replog.storage.state.interface import StateStore

from .deploys import schema_query
from .deploys.versions import read_versions
from .execution.state_access import scan_range
from .machine_hooks import MachineHooks
from .repairs import timer_etag
from .timers import failed_timers
from .timers.timer_table import PARKED_START, Timer, TimerTable

REQUEST_PREFIX: Final = b"\xc1replog?"
PREFIX_BYTES: Final = len(REQUEST_PREFIX)
ANSWER_PREFIX: Final = b"\xc1replog!"
PAGE_ROWS_MAX: Final = 1000
_PAGE_ROWS_MIN: Final = 7
"""The clock ends no smaller page. The first batch of a scan has these rows, and one that shows whether more follow."""
_PAGE_BYTES: Final = 2**20
"""A page of rows or timers ends with the one that brings it to this size."""
TIMER_CURSOR_BYTES_MAX: Final = 8 + TIMER_NAME_BYTES_MAX

_Limit = Annotated[int, msgspec.Meta(ge=1, le=PAGE_ROWS_MAX)]
_TimerName = Annotated[bytes, msgspec.Meta(max_length=TIMER_NAME_BYTES_MAX)]


class AskSummary(msgspec.Struct, array_like=True, frozen=True, tag=0):
    """Asks for a ``Summary``."""


class AskRows(msgspec.Struct, array_like=True, frozen=True, tag=1):
    """Asks for the first ``StoredRows`` of a key range."""

    prefix: bytes
    start: bytes | None
    stop: bytes | None
    is_reverse: bool
    limit: _Limit


class AskTimers(msgspec.Struct, array_like=True, frozen=True, tag=2):
    """Asks for ``StoredTimers`` from the position ``start`` on, and with ``method`` only for those that call it.

    The parked timers follow the pending ones from ``PARKED_START`` on. No answer has both kinds. ``etag`` selects one
    timer.
    """

    start: Annotated[bytes, msgspec.Meta(max_length=TIMER_CURSOR_BYTES_MAX)]
    method: str
    limit: _Limit
    etag: str = ""


class AskNamedTimers(msgspec.Struct, array_like=True, frozen=True, tag=3):
    """Asks for the ``StoredTimers`` with these names, pending or parked. It needs ``NAMED_TIMER_QUERIES``."""

    names: Annotated[list[_TimerName], msgspec.Meta(max_length=PAGE_ROWS_MAX)]


class Summary(msgspec.Struct, array_like=True, frozen=True):
    """What a cluster runs, and how many timers are pending and parked."""

    is_service: bool
    cluster_version: int
    timers_pending: int
    timers_parked: int = 0


class StoredRows(msgspec.Struct, array_like=True, frozen=True):
    """Keys and values, and whether the range has more."""

    rows: list[tuple[bytes, bytes]]
    has_more: bool


class StoredTimer(msgspec.Struct, array_like=True, frozen=True):
    """A timer with the first ``failed_timers.PAYLOAD_BYTES_KEPT`` bytes of its payload, and its error if parked."""

    etag: str
    at_ms: int
    name: bytes
    method: str
    payload: bytes
    error: str = ""


class StoredTimers(msgspec.Struct, array_like=True, frozen=True):
    """Timers in the order asked for, and the position of the next one, which is None at the end."""

    timers: list[StoredTimer]
    next: bytes | None


Question = AskSummary | AskRows | AskTimers | AskNamedTimers
_decode: Final = msgspec.msgpack.Decoder(Question).decode


class Inspected(NamedTuple):
    """What these queries read. ``machine`` is the state machine's class, as ``module:Class``.

    A page of rows or timers also ends when ``is_late`` returns true. The client then asks for the rest.
    """

    store: StateStore
    timers: TimerTable
    hooks: MachineHooks
    machine: str
    is_late: Callable[[], bool]

    def ends_page(self, count: int, size_bytes: int) -> bool:
        """Return whether a page must end after reading ``count`` rows or timers of this total size."""
        return count >= PAGE_ROWS_MAX or size_bytes >= _PAGE_BYTES or (count >= _PAGE_ROWS_MIN and self.is_late())


def answer(request: bytes, node: Inspected) -> bytes:
    """Answer a request that starts with ``REQUEST_PREFIX``, except ``FAILED_TIMERS_QUERY``, which has no pages."""
    if request.startswith(schema_query.SCHEMA_QUERY):
        return schema_query.answer_query(node.store, node.machine, request, node.ends_page)
    question: Question = _decode(request[PREFIX_BYTES:])
    found: msgspec.Struct
    match question:
        case AskSummary():
            parked = node.timers.parked_count
            pending = node.timers.count - parked
            found = Summary(node.hooks.is_service, read_versions(node.store).cluster, pending, parked)
        case AskRows():
            found = _rows(question, node)
        case AskTimers():
            found = _timers(question, node)
        case AskNamedTimers():
            named = filter(None, map(node.timers.get, question.names))
            found = StoredTimers([_stored_timer(timer, node) for timer in named], None)
        case _:
            assert_never(question)
    return ANSWER_PREFIX + msgspec.msgpack.encode(found)


def _rows(question: AskRows, node: Inspected) -> StoredRows:
    rows: list[tuple[bytes, bytes]] = []
    size = 0
    start, stop = scan_range(question.prefix, question.start, question.stop)
    for row in node.store.scan(start, stop, is_reverse=question.is_reverse):
        if len(rows) == question.limit or node.ends_page(len(rows), size):
            return StoredRows(rows, has_more=True)
        rows.append(row)
        size += len(row[0]) + len(row[1])
    return StoredRows(rows, has_more=False)


def _timers(question: AskTimers, node: Inspected) -> StoredTimers:
    found: list[StoredTimer] = []
    size = 0
    for count, timer in enumerate(node.timers.scan(question.start, PAGE_ROWS_MAX + 1)):
        if question.start < PARKED_START <= timer.position:
            break
        if len(found) == question.limit or node.ends_page(count, size):
            return StoredTimers(found, timer.position)
        size += len(timer.payload)
        if question.method in ("", node.hooks.method_name(timer.payload)) and question.etag in ("", timer_etag(timer)):
            found.append(_stored_timer(timer, node))
    return StoredTimers(found, None)


def _stored_timer(timer: Timer, node: Inspected) -> StoredTimer:
    method = node.hooks.method_name(timer.payload)
    payload = timer.payload[: failed_timers.PAYLOAD_BYTES_KEPT]
    error = node.timers.error_of(timer.name)
    return StoredTimer(timer_etag(timer), timer.due_ms, timer.name, method, payload, error)
