"""Streams one consistent snapshot of a table, in the JSON form of its keys and rows, for ``replog table export``.

The stored rows come from the first part of a watch, a page at a time. A node converts them in short queries, between
which it applies commands and sends heartbeats. Neither side holds more than a few windows of pages.
"""

from collections.abc import AsyncGenerator, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

import attrs

from replog.apply.repairs import etag_of
from replog.client.client import Client, Consistency
from replog.client.window import Window
from replog.errors import CommandTooLarge, Refused
from replog.service.tools.json.csv_cells import Spelling
from replog.service.tools.queries.data_queries import AskDecoded

from .data_reader import DataReader, TableInfo, bytes_text

_QUERY_ROWS_MAX: Final = 250
_QUERY_BYTES: Final = 64 * 1024
"""One query converts at most this many rows and about this many bytes, which takes a node a few milliseconds."""

type _Stored = tuple[bytes, bytes]


@attrs.frozen(kw_only=True)
class SnapshotPage:
    """Consecutive rows of the snapshot at ``slot``.

    Attributes:
        is_first: Whether a snapshot begins here. After a failover or an activation, a new one begins, and the earlier
            pages are void.
        fields, spellings: As in ``TableInfo``.
    """

    rows: list[tuple[Any, Any]]
    slot: int
    is_first: bool
    fields: list[str] | None
    spellings: Sequence[Spelling] = ()


async def snapshot_pages(
    client: Client, table: str, prefix: str | None, timeout_s: float
) -> AsyncGenerator[SnapshotPage]:
    """Yield the pages of a table, or of its keys that start with ``prefix``, until a snapshot is complete.

    Raises the errors of ``DataReader`` and ``Client.watch``, and ``Refused`` for a row that cannot be decoded.
    """
    reader = DataReader(client, timeout_s=timeout_s)
    window = Window(_QUERY_BYTES)
    await reader.is_service()  # connects, which must not count as the round trip
    while True:
        info: TableInfo | None = None
        async with client.watch(await window.measure(reader.stored_prefix(table, prefix)), timeout=timeout_s) as watch:
            watch._state.is_export = True
            window.widen_for(_QUERY_BYTES)
            async for batch in watch:
                if batch.reset and await reader.is_service():
                    info = await reader.table(table)  # only now, so that its version is at least that of the snapshot
                stored = [(change.key, change.value or b"") for change in batch.changes]
                if (rows := await _json_rows(reader, window, info, stored, batch.slot)) is None:
                    break
                fields, spellings = (info.fields, info.spellings) if info else (None, [])
                yield SnapshotPage(rows=rows, slot=batch.slot, is_first=batch.reset, fields=fields, spellings=spellings)
                if batch.is_complete:
                    return


async def _json_rows(
    reader: DataReader, window: Window, info: TableInfo | None, stored: Sequence[_Stored], slot: int
) -> list[tuple[Any, Any]] | None:
    """Convert rows of the snapshot at ``slot``. Return None if a version was activated since ``info`` was read."""
    if info is None:
        return [(bytes_text(key), bytes_text(value)) for key, value in stored]

    async def convert(consistency: Consistency) -> list[tuple[Any, Any]]:
        rows: list[tuple[Any, Any]] = []
        await window.run(
            partial(_decoded, reader, info, consistency=consistency, slot=slot), _chunks(stored), rows.extend
        )
        return rows

    with suppress(Refused):  # a node that is behind may not have activated the version yet
        return await convert("stale")
    try:
        return await convert("linearizable")
    except Refused:
        if (await reader.table(info.name)).version == info.version:
            raise
        return None


def _chunks(rows: Sequence[_Stored]) -> Iterator[Sequence[_Stored]]:
    start = size = 0
    for end, (key, value) in enumerate(rows, 1):
        size += len(key) + len(value)
        if size >= _QUERY_BYTES or end - start == _QUERY_ROWS_MAX or end == len(rows):
            yield rows[start:end]
            start = end
            size = 0


async def _decoded(
    reader: DataReader, info: TableInfo, rows: Sequence[_Stored], consistency: Consistency, slot: int
) -> list[tuple[Any, Any]]:
    async def ask(given: Sequence[tuple[bytes, bytes | None]], etag: str = "") -> list[tuple[Any, Any]]:
        question = AskDecoded(info.name, info.version, given, etag)
        return await reader.ask(question, list[tuple[Any, Any]], consistency=consistency, min_slot=slot)

    try:
        return await ask(rows)
    except CommandTooLarge:
        if len(rows) == 1:
            return await ask([(rows[0][0], None)], etag_of(rows[0][1]))
    middle = len(rows) // 2
    first_half = await _decoded(reader, info, rows[:middle], consistency, slot)
    second_half = await _decoded(reader, info, rows[middle:], consistency, slot)
    return first_half + second_half
