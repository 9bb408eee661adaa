"""Reads a cluster's tables and timers without the application's code, for ``replog table`` and the gateway's console.

Everything is a query, so it needs the role ``read``. A node decodes a service's rows (``service.data_queries``). A
plain state machine has no tables: there, a table's name is a key prefix, and keys and rows are bytes.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from itertools import batched
from typing import Any, Final, cast

import attrs
import msgspec

from replog.apply import inspection
from replog.apply.deploys.versions import NAMED_TIMER_QUERIES
from replog.apply.inspection import StoredRows, StoredTimers, Summary
from replog.apply.repairs import etag_of
from replog.apply.timers.failed_timers import FAILED_TIMERS_QUERY, FailedTimers
from replog.apply.timers.timer_table import PARKED_START
from replog.client.client import Client, Consistency
from replog.errors import CommandFailed, ConfigError, Refused
from replog.service.tools.json import json_form
from replog.service.tools.json.cli_values import closest
from replog.service.tools.queries import data_queries
from replog.service.tools.queries.data_queries import Row as Row
from replog.service.tools.queries.data_queries import RowPage as RowPage
from replog.service.tools.queries.data_queries import TableInfo as TableInfo
from replog.service.tools.queries.key_ranges import KeyRange
from replog.service.tools.queries.key_ranges import RowFilter as RowFilter
from replog.service.values.value_codecs import BYTES
from replog.state_machine import TIMER_NAME_BYTES_MAX

COUNTED_ROWS_MAX: Final = 100_000
"""A count reads the rows, so it stops here."""
PARKED_CURSOR: Final = PARKED_START.hex()
_CALLS_PER_QUERY: Final = 16
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


@attrs.frozen(kw_only=True)
class PendingTimer:
    """A timer that has not fired, or that is parked because its command has failed.

    Attributes:
        id: Identifies the timer with its present time and payload.
        time: The log time at which it is or was due, in ISO 8601.
        method: The service's method, or ``apply`` for a plain state machine.
        arguments: In their JSON form. If they are too long or do not fit a method, the timer's name and payload.
        internal: Why the timer cannot be cancelled, or "" if it can.
        name: The name under which it is stored.
        error: Why it has failed, or "" unless it is parked.
        is_outdated: Whether its method is gone, or may read its arguments otherwise than the code that set it.
    """

    id: str
    time: str
    method: str
    arguments: dict[str, Any]
    internal: str
    name: bytes
    error: str = ""
    is_outdated: bool = False


@attrs.frozen
class TimerPage:
    """Timers in firing order, and the cursor of the next page, which is None at the end."""

    timers: list[PendingTimer]
    next: str | None


class DataReader:
    """Reads through ``client``. Every method can raise the errors of ``Client.query``, and those below.

    Raises:
        ConfigError: A name, key or cursor is invalid. The message says which, and names the closest match.
    """

    def __init__(
        self, client: Client, *, consistency: Consistency = "linearizable", timeout_s: float | None = None
    ) -> None:
        self._client = client
        self._consistency = consistency
        self._timeout_s = timeout_s
        self._summary: Summary | None = None

    async def summary(self) -> Summary:
        """Return what the cluster runs, and the number of pending timers."""
        self._summary = await self._inspect(inspection.AskSummary(), Summary)
        return self._summary

    async def is_service(self) -> bool:
        """Return whether the state machine is a ``Service``."""
        return (self._summary or await self.summary()).is_service

    # --- tables ---

    async def tables(self, count_max: int = COUNTED_ROWS_MAX) -> list[TableInfo]:
        """Return the tables by name, including those of parts. A plain state machine has none."""
        if not await self.is_service():
            return []
        tables = await self.ask(data_queries.AskTables(), list[TableInfo])
        return [await self.table(one.name, count_max) if count_max and one.has_more_rows else one for one in tables]

    async def table(self, name: str, count_max: int = 0) -> TableInfo:
        """Return one table of a service, with its rows counted up to ``count_max``."""
        return (await self.ask(data_queries.AskTables(name, count_max), list[TableInfo]))[0]

    async def get(self, table: str, key: str) -> Row | None:
        """Return a row, or None if there is none. ``key`` is text, as on the command line."""
        if await self.is_service():
            return await self.ask(data_queries.AskRow(table, key), cast("type[Row]", Row | None))
        return next(iter((await self.scan(table, RowFilter(value=key), limit=1)).rows), None)

    async def scan(
        self, table: str, wanted: RowFilter | None = None, *, after: str | None = None, limit: int = 100
    ) -> RowPage:
        """Return a page of at most 1,000 rows and about 1 MiB. ``after`` is the ``next`` of the previous page."""
        wanted = wanted or RowFilter()
        cursor = _cursor(after)
        limit = _limit(limit)
        if await self.is_service():
            return await self.ask(data_queries.AskPage(table, wanted, cursor, limit), RowPage)
        selected = _byte_range(table, wanted).after(cursor, is_reverse=wanted.is_reverse)
        found = await self._inspect(inspection.AskRows(*selected, wanted.is_reverse, limit), StoredRows)
        rows = [Row(bytes_text(key), bytes_text(value), bytes_text(key), etag_of(value)) for key, value in found.rows]
        return RowPage(rows, found.rows[-1][0].hex() if found.has_more else None)

    async def stored_prefix(self, table: str, prefix: str | None = None) -> bytes:
        """Return what the stored keys of a table start with, or of its rows whose keys start with ``prefix``."""
        if await self.is_service():
            return await self.ask(data_queries.AskPrefix(table, prefix), bytes)
        return _byte_range(table, RowFilter(prefix=prefix)).prefix

    # --- timers ---

    async def timers(self, *, method: str = "", id: str = "", after: str | None = None, limit: int = 100) -> TimerPage:
        """Return a page of the pending timers, or of those that call ``method``.

        With ``id``, the node leaves out the other timers.

        A node looks at no more than 1,000 timers for one page, so a page before the last may be empty. The pages of the
        parked timers start after ``PARKED_CURSOR``.
        """
        if len(start := _cursor(after) or b"") > inspection.TIMER_CURSOR_BYTES_MAX:
            raise ConfigError("the cursor is too long; pass the one that the previous page gave.")
        found = await self._inspect(inspection.AskTimers(start, method, _limit(limit), id), StoredTimers)
        return await self._timer_page(found)

    async def look_up_timers(self, which: str, arguments: Mapping[str, str]) -> list[PendingTimer]:
        """Look up the timers of a service's method with these arguments, or a plain state machine's timer by its name.

        This reads no other timer. It misses one that earlier code has named otherwise, and finds none until the cluster
        has ``NAMED_TIMER_QUERIES``.
        """
        summary = await self.summary()
        if summary.cluster_version < NAMED_TIMER_QUERIES:
            return []
        names = []
        if summary.is_service:
            names = await self.ask(data_queries.AskTimerNames(which, dict(arguments)), list[bytes])
        else:
            with suppress(json_form.JsonError):
                names = [json_form.from_json(BYTES, which)[:TIMER_NAME_BYTES_MAX]]
        found = await self._inspect(inspection.AskNamedTimers(sorted(set(names))), StoredTimers)
        return (await self._timer_page(found)).timers

    async def _timer_page(self, found: StoredTimers) -> TimerPage:
        calls = await self.calls([one.payload for one in found.timers])
        timers = [
            PendingTimer(
                id=one.etag,
                time=time_text(one.at_ms),
                method=one.method,
                arguments={"name": bytes_text(one.name), "payload": bytes_text(one.payload)}
                if call.arguments is None
                else call.arguments,
                internal=call.internal,
                name=one.name,
                error=one.error,
                is_outdated=call.is_outdated,
            )
            for one, call in zip(found.timers, calls, strict=True)
        ]
        return TimerPage(timers, None if found.next is None else found.next.hex())

    async def first_timers(self, method: str, after: str | None, count: int) -> TimerPage:
        """Return the next ``count`` timers of ``timers``, from as many pages as that takes."""
        timers: list[PendingTimer] = []
        while True:
            page = await self.timers(method=method, after=after, limit=count - len(timers))
            timers += page.timers
            after = page.next
            if after is None or len(timers) >= count:
                return TimerPage(timers, after)

    async def calls(self, payloads: Sequence[bytes]) -> list[data_queries.TimerCall]:
        """Decode the payloads of timers."""
        if not await self.is_service():
            return [data_queries.TimerCall(None, "")] * len(payloads)
        calls = []
        for batch in batched(payloads, _CALLS_PER_QUERY, strict=False):
            question = data_queries.AskTimerCalls(list(batch))
            calls += await self.ask(question, list[data_queries.TimerCall], consistency="stale")
        return calls

    async def check_method(self, name: str) -> None:
        """Raise ``ConfigError`` unless the service has this method."""
        if not await self.is_service():
            raise ConfigError("the state machine is not a replog.Service, so it has no methods.")
        if name not in (names := await self.method_names()):
            raise ConfigError(f"the service has no method {name!r:.100}{closest(name, names) or '.'}")

    async def method_names(self) -> list[str]:
        """Return the names of a service's methods, including the internal ones."""
        return await self.ask(data_queries.AskMethods(), list[str])

    async def failed_timers(self) -> FailedTimers:
        """Return how many timers have failed, and the last 100 of them."""
        await self.is_service()
        return msgspec.msgpack.decode(await self._query(FAILED_TIMERS_QUERY), type=FailedTimers)

    # --- requests ---

    async def ask[T](
        self,
        question: data_queries.Question,
        kind: type[T],
        *,
        consistency: Consistency | None = None,
        min_slot: int = 0,
    ) -> T:
        """Send a built-in query to a service, and return its result. Raise ``Refused`` if the node refuses it."""
        try:
            reply = await self._query(_encoded((data_queries.METHOD, question)), consistency, min_slot)
        except CommandFailed:
            await self.summary()  # another node may be answering now
            raise
        outcome = msgspec.json.decode(reply, type=cast("Any", data_queries.Outcome)[kind])
        if outcome.invalid:
            raise ConfigError(as_sentence(outcome.invalid))
        if outcome.refused:
            raise Refused(as_sentence(outcome.refused))
        return cast("T", outcome.result)

    async def _inspect[T](self, question: inspection.Question, kind: type[T]) -> T:
        reply = await self._query(inspection.REQUEST_PREFIX + _encoded(question))
        return msgspec.msgpack.decode(reply[len(inspection.ANSWER_PREFIX) :], type=kind)

    async def _query(self, request: bytes, consistency: Consistency | None = None, min_slot: int = 0) -> bytes:
        return await self._client.query(
            request, consistency=consistency or self._consistency, min_slot=min_slot, timeout=self._timeout_s
        )


def as_sentence(problem: str) -> str:
    """Add a full stop to a node's message, unless it ends with a question such as "did you mean ...?"."""
    return problem if problem.endswith("?") else f"{problem}."


def bytes_text(data: bytes) -> str:
    """Return bytes in their JSON form: as text if they are printable, and otherwise in hex."""
    return str(json_form.to_json(BYTES, data))


def time_text(time_ms: int) -> str:
    """Return a log time in ISO 8601. A timer can be set beyond the year 9999, where it is a number."""
    try:
        return (_EPOCH + timedelta(milliseconds=time_ms)).isoformat(timespec="milliseconds")
    except OverflowError:
        return f"{time_ms} ms"


def _encoded(request: object) -> bytes:
    try:
        return msgspec.msgpack.encode(request)
    except UnicodeEncodeError:
        raise ConfigError("the arguments must be valid UTF-8; write bytes as 0x and hex digits.") from None


def _limit(limit: int) -> int:
    if limit < 1:
        raise ConfigError(f"the limit must be at least 1, not {limit}.")
    return min(limit, inspection.PAGE_ROWS_MAX, data_queries.PAGE_ROWS_MAX)


def _cursor(text: str | None) -> bytes | None:
    try:
        return None if text is None else bytes.fromhex(text)
    except ValueError:
        raise ConfigError(f"{text!r:.100} is not a cursor; pass the one that the previous page gave.") from None


def _byte_range(table: str, wanted: RowFilter) -> KeyRange:
    """Return the keys of a plain state machine that ``wanted`` selects among those with the prefix ``table``."""
    if wanted.index is not None:
        raise ConfigError("the state machine is not a replog.Service, so it has no indexes.")
    if wanted.value is not None and wanted.prefix is not None:
        raise ConfigError("give a value or a prefix, not both.")
    try:
        base = json_form.from_text(BYTES, table, "the key prefix")
        value, prefix, start, stop = (
            None if text is None else base + json_form.from_text(BYTES, text, "the key")
            for text in (wanted.value, wanted.prefix, wanted.start, wanted.stop)
        )
    except json_form.JsonError as error:
        raise ConfigError(f"{error}.") from None
    if value is not None:
        return KeyRange(value, start, min(value + b"\x00", stop or value + b"\x00"))
    return KeyRange(prefix or base, start, stop)
