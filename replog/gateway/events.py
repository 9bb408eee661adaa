"""The server-sent events of a stream: one for each batch of a table's watch, or one for each record of a log."""

from collections.abc import Mapping
from typing import Final

import anyio

from replog.client import Watch
from replog.client.exempt_calls import without_shedding
from replog.client.watch import SNAPSHOT_CURSOR
from replog.errors import CommandFailed, ConfigError
from replog.operations.data.json_log import LOG_MARK, READ_RECORDS_MAX, JsonLogReader, JsonRecord, ReadRejected
from replog.service.tools.json import json_form
from replog.service.tools.queries.gateway_queries import Refusal, Rows
from replog.support.size_groups import change_groups

from .connection import PIECE_BYTES, ClusterConnection
from .problems import Kind, Problem

_CHANGES_PER_QUERY_MAX: Final = 2_000


class TableEvents:
    def __init__(self, connection: ClusterConnection, table: str, watch: Watch[bytes, bytes]) -> None:
        self._connection = connection
        self._table = table
        self._watch = watch
        self.aclose = watch.aclose

    async def next(self, deadline_s: float) -> bytes:
        """Return the next event, or b"" if nothing changes until the deadline."""
        with anyio.CancelScope(deadline=deadline_s) as waiting:
            batch = await anext(self._watch)
        if waiting.cancelled_caught:
            return b""
        changes: list[str] = []
        for some in change_groups(batch.changes, PIECE_BYTES, _CHANGES_PER_QUERY_MAX):
            fields = {"table": self._table, "changes": some}
            changes += _rows(await without_shedding(self._connection.convert("rows", fields, batch.slot))).changes
        position = f'"reset":{batch.reset},"is_complete":{batch.is_complete},"slot":{batch.slot}'.lower()
        return f'id: {batch.cursor}\ndata: {{{position},"changes":[{",".join(changes)}]}}\n\n'.encode()


class LogEvents:
    def __init__(self, reader: JsonLogReader, first: list[JsonRecord]) -> None:
        self._reader = reader
        self._first = first
        self.aclose = reader.aclose

    async def next(self, deadline_s: float) -> bytes:
        """Return the events of the next page, or b"" if there is none by the deadline."""
        records, self._first = self._first, []
        if not records:
            with anyio.CancelScope(deadline=deadline_s) as waiting:
                await self._reader.wait()
            records = [] if waiting.cancelled_caught else await _read(self._reader, READ_RECORDS_MAX)
        return "".join(f"id: {one['cursor']}\ndata: {json_form.dumps(one)}\n\n" for one in records).encode()


type Events = TableEvents | LogEvents


async def open_events(connection: ClusterConnection, name: str, wanted: Mapping[str, str], after: str | None) -> Events:
    """Return the events of a table or log. ``wanted`` may have a key or a prefix. Raises ``Problem``."""
    found = await connection.ask("select" if wanted else "rows", {"table": name, "changes": [], **wanted})
    client = await connection.client()
    mark = {"table": name + LOG_MARK, "changes": []}
    if isinstance(found, Refusal) and isinstance(await connection.ask("rows", mark), Rows):
        if wanted:
            raise Problem(Kind.MALFORMED_REQUEST, f"{name} is a log, which has no key or prefix; use after")
        try:
            reader = JsonLogReader(client, name, after or SNAPSHOT_CURSOR)
        except ConfigError as error:
            raise Problem(Kind.MALFORMED_REQUEST, str(error)) from None
        return LogEvents(reader, await _read(reader, 1))  # only a status keeps an EventSource from retrying forever
    try:
        return TableEvents(connection, name, client.watch(_rows(found).prefix, after=after))
    except ValueError:
        raise Problem(
            Kind.MALFORMED_REQUEST,
            f"{after!r:.100} is not the id of an event of {name} with the same key or prefix; omit it to start with a "
            "snapshot",
        ) from None


async def _read(reader: JsonLogReader, limit: int) -> list[JsonRecord]:
    try:
        return await reader.read(limit)
    except ReadRejected as error:
        cause = error.rejection
        raise Problem(Kind.REJECTED, cause.message, name=cause.name, args=cause.args, fields=cause.fields) from None
    except ConfigError as error:
        raise Problem(Kind.NOT_FOUND, str(error)) from None
    except CommandFailed as error:  # unlike a table's reader, this one must keep its cursor
        raise Problem(Kind.METHOD_FAILED, str(error)) from None


def _rows(answer: object) -> Rows:
    if isinstance(answer, Refusal):
        raise Problem(Kind.MALFORMED_REQUEST if answer.reason == "invalid" else Kind.NOT_FOUND, answer.message)
    assert isinstance(answer, Rows), answer
    return answer
