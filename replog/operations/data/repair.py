"""Plans and submits an operator's repairs (``apply.repairs``). Planning is a query, and submitting needs ``admin``."""

import re
from collections.abc import AsyncGenerator, AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import Final

import msgspec

from replog.apply.inspection import PAGE_ROWS_MAX
from replog.apply.repairs import NO_TABLES, Repair, TimerRepair
from replog.apply.submission_format import Repairs
from replog.apply.timers.timer_table import Timer
from replog.client.client import Client
from replog.client.factory import connect
from replog.errors import ConfigError, Refused
from replog.service.tools.json import json_form
from replog.service.tools.queries.data_queries import AskPlan, RowPlan

from .data_reader import PARKED_CURSOR, DataReader, PendingTimer, bytes_text
from .table_import import ImportOptions, TableImport, importable_table
lazy from .import_spool import ImportSpool

REASON_LENGTH_MAX: Final = 500
_TIMER_ID: Final = re.compile(r"([0-9]{1,19})-[0-9a-f]{16}")


@asynccontextmanager
async def open_repairs(endpoints: Sequence[str], timeout_s: float) -> AsyncIterator[RepairClient]:
    """Connect with a session of its own, whose commands are repairs."""
    async with connect(endpoints, name="replog repair") as client:
        client._io_loop.session.submit_as(Repairs)
        yield RepairClient(client, timeout_s)


class RepairClient:
    """Makes repairs. Its methods raise the errors of ``DataReader``, and ``Refused`` if a repair must not be made."""

    def __init__(self, client: Client, timeout_s: float) -> None:
        self._client = client
        self._timeout_s = timeout_s
        self._reader = DataReader(client, timeout_s=timeout_s)

    async def plan_row(self, table: str, key: str, row: str | None, etag: str | None = None) -> RowPlan:
        """Check a repair that stores ``row``, or deletes it if it is None. With ``etag``, the row must have it."""
        if not await self._reader.is_service():
            raise Refused(f"{NO_TABLES}.")
        plan = await self._reader.ask(AskPlan(table, key, row), RowPlan)
        if etag not in (None, plan.repair.etag):
            raise Refused(f"the row has changed: its etag is {plan.repair.etag}; read it with `replog table get`.")
        return plan

    async def plan_timer(self, which: str, arguments: Mapping[str, str]) -> tuple[PendingTimer, TimerRepair]:
        """Plan the cancellation of the timer that ``find_timer`` returns."""
        timer = await self.find_timer(which, arguments)
        check_cancellation(timer)
        return timer, TimerRepair(timer.name, timer.id)

    async def find_timer(self, which: str, arguments: Mapping[str, str]) -> PendingTimer:
        """Find a timer by its id, by its method and arguments, or for a plain state machine by its name."""
        found = await self._find(which, arguments)
        if len(found) > 1:  # 1 is both a number and a string without quotes
            raise Refused(f"these arguments fit several timers; give an id, such as {found[0].id} or {found[1].id}.")
        if not found:
            raise Refused(
                f"no such timer of {which!r:.100} is pending or parked; it may have fired or moved. `replog timer "
                "list` shows the timers with their ids."
            )
        return found[0]

    async def parked_timers(self, method: str) -> AsyncGenerator[list[PendingTimer]]:
        """Yield pages of all parked timers, or of those that call ``method``, in the order in which they were due."""
        if method:
            await self._reader.check_method(method)
        after: str | None = PARKED_CURSOR
        while after is not None:
            page = await self._reader.timers(method=method, after=after, limit=PAGE_ROWS_MAX)
            yield page.timers
            after = page.next

    async def submit_for_each(
        self, kind: type[TimerRepair], timers: Sequence[PendingTimer], reason: str
    ) -> list[PendingTimer]:
        """Cancel or retry a page of timers in order. Return them without those that have moved or are gone by now."""
        payloads = [msgspec.msgpack.encode(kind(timer.name, timer.id, checked_reason(reason))) for timer in timers]
        receipts = await self._client.submit_many(payloads, timeout=self._timeout_s)
        return [timer for timer, receipt in zip(timers, receipts, strict=True) if not receipt.reply]

    async def _find(self, which: str, arguments: Mapping[str, str]) -> list[PendingTimer]:
        is_service = await self._reader.is_service()
        as_id = _TIMER_ID.fullmatch(which)
        if arguments and (as_id or not is_service):
            raise ConfigError("only the name of a service's method can be followed by arguments.")
        if as_id:
            return await self._find_id(which, at_ms=int(as_id[1]))
        method = which if is_service else ""

        def fits(timer: PendingTimer) -> bool:
            return _has_arguments(timer, arguments) if is_service else bytes_text(timer.name) == which

        found = list(filter(fits, await self._reader.look_up_timers(which, arguments)))
        if found:
            return found
        after: str | None
        for after in ("", PARKED_CURSOR):  # earlier code may have named the timer otherwise
            while after is not None:
                page = await self._reader.timers(method=method, after=after, limit=PAGE_ROWS_MAX)
                found += filter(fits, page.timers)
                after = page.next
        if method and not found:
            await self._reader.check_method(method)
        return found

    async def _find_id(self, id: str, at_ms: int) -> list[PendingTimer]:
        """Search the timers of one millisecond. An id has only a hash of the name, so no index leads to its timer."""
        after = Timer(at_ms, b"", b"").position.hex()
        end = Timer(at_ms + 1, b"", b"").position.hex()
        while after < end:
            page = await self._reader.timers(id=id, after=after, limit=PAGE_ROWS_MAX)
            for timer in page.timers:
                if timer.id == id:
                    return [timer]
            after = page.next or end
        return []

    async def begin_import(self, table: str, options: ImportOptions, spool: ImportSpool) -> TableImport:
        """Return an import into a table, which has yet to check and write its rows."""
        info = await importable_table(self._reader, table)
        return TableImport(
            client=self._client,
            table=info,
            options=options,
            spool=spool,
            command_bytes_max=int(self._client._io_loop.session.command_bytes_max),
            timeout_s=self._timeout_s,
        )

    async def submit(self, repair: Repair, reason: str) -> int:
        """Make a repair, and return its slot. Raises the errors of ``Client.submit``."""
        payload = msgspec.msgpack.encode(msgspec.structs.replace(repair, reason=checked_reason(reason)))
        receipt = await self._client.submit(payload, timeout=self._timeout_s)
        if receipt.reply:
            raise Refused(f"nothing was changed: {receipt.reply.decode(errors='replace')}.")
        return receipt.slot


def check_cancellation(timer: PendingTimer) -> None:
    """Raise ``Refused`` for a recipe's own timer."""
    if timer.internal:
        raise Refused(f"{timer.internal}.")


def check_retry(timer: PendingTimer, *, is_forced: bool) -> None:
    """Raise ``Refused`` unless a timer is parked, and its arguments still mean what they did or ``is_forced``."""
    if not timer.error:
        raise Refused(f"the timer {timer.id} is not parked; it is due at {timer.time}.")
    if timer.is_outdated and not is_forced:
        raise Refused(
            f"nothing was changed: the timer {timer.id} calls {timer.method} as earlier code has defined it. That "
            "method is gone, or may read the arguments otherwise. Check them with `replog timer list`. Then retry "
            "with --force, or cancel the timer."
        )


def checked_reason(reason: str) -> str:
    """Return an operator's note. Raise ``ConfigError`` if a repair cannot hold it."""
    if len(reason) > REASON_LENGTH_MAX or not reason.isprintable():
        raise ConfigError(f"the reason must be one line of at most {REASON_LENGTH_MAX} characters.")
    return reason


def _has_arguments(timer: PendingTimer, given: Mapping[str, str]) -> bool:
    """Return whether ``given`` are exactly the timer's arguments, as JSON or as strings without quotes."""
    return given.keys() == timer.arguments.keys() and all(
        given[name] in (value, json_form.dumps(value)) for name, value in timer.arguments.items()
    )
