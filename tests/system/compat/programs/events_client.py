"""The commands of ``workload.py`` for the machine ``events``. Each public function that takes a client is one."""

from __future__ import annotations

import json
import zlib
from collections.abc import Iterator
from contextlib import suppress
from datetime import timedelta
from inspect import signature
from typing import IO, Any

import trio
from catalog_client import TIMEOUT_S, _plain, _raised
from catalog_samples import VALUES
from events import Entry, Events
from ledger import body_of

import replog
from replog.recipes import HistoryReplaced, LogRecord, Trimmed

KIND = "copy"
TRIMMED = 3
PADDING = b" " * 300_000
"""It gives a checkpoint two chunks."""


class Copy:
    """A store that keeps everything about each record."""

    def __init__(self, padding: bytes = PADDING) -> None:
        self._padding = padding
        self.rows: list[dict[str, Any]] = []

    def apply(self, record: LogRecord[Any]) -> int:
        value = [record.value.name, record.value.body] if isinstance(record.value, Entry) else _plain(record.value)
        self.rows.append({"value": value, "time": record.time.isoformat(), "cursor": record.cursor})
        assert record.position == len(self.rows)
        return record.position

    def snapshot(self, file: IO[bytes]) -> None:
        file.write(self._padding + json.dumps(self.rows).encode())

    def restore(self, file: IO[bytes]) -> None:
        self.rows = json.load(file)


async def record(client: replog.Client, name: str) -> int:
    return await client.call(Events.entries.append, Entry(name, body_of(name)))


async def seed(client: replog.Client) -> None:
    """Leave trimmed records, records on both sides of a checkpoint, and an unfinished upload."""
    notes = Events.notes
    await client.call(notes.extend, list(VALUES))
    async with notes.replicate(client, Copy()) as replicated:
        await replicated.checkpoint()
        for value in VALUES:
            last = await replicated.submit(value)
    await client.call(notes.trim, TRIMMED)
    upload = await client.call(notes._begin_upload, last)
    await client.call(notes._checkpoints.add_chunk, upload, b"unfinished")
    assert await client.call(Events.stored_checkpoints) == 2
    await record(client, "seed-1")
    await (_await_scheduled_checkpoint if "kind" in signature(notes.replicate).parameters else use_recipes)(client)


async def _await_scheduled_checkpoint(client: replog.Client) -> None:
    """Run a store with a kind until it has taken a checkpoint of the entries, and has trimmed all of them."""
    log = Events.entries
    async with log.replicate(client, Copy(padding=b""), kind=KIND, trim_after=timedelta(milliseconds=100)):
        last = await client.call(log.last_position)
        with trio.fail_after(TIMEOUT_S), suppress(Trimmed):
            while True:
                await client.call(log.read, last - 1)
                await trio.sleep(0.05)
    assert await _kind_option(client, log) == {"kind": KIND}


async def _kind_option(client: replog.Client, log: Any) -> dict[str, str]:
    """Return the ``kind`` argument for a store of this log. It is absent if release 0.5 has run ``seed``."""
    kind = getattr(await client.call(log._checkpoints.current), "kind", "")
    return {"kind": kind} if kind else {}


async def use_recipes(client: replog.Client) -> None:
    """Start a store from the checkpoint of the entries, and replace that checkpoint. ``dump`` shows none of it."""
    async with Events.entries.replicate(client, Copy(), **await _kind_option(client, Events.entries)) as replicated:
        await replicated.checkpoint(trim=True)


async def share(client: replog.Client, steps: Iterator[str]) -> None:
    """Keep a store and a reader open on a log that another process also writes, and compare both with ``read``."""
    log, followed, read = Events.readings, Copy(), Copy()
    async with log.replicate(client, store := Copy()) as replicated, log.follow(client) as reader:
        for step in steps:
            position = await replicated.submit(value := zlib.crc32(step.encode()))
            while len(followed.rows) < position:
                followed.apply(await anext(reader))
            assert followed.rows[-1]["value"] == _plain(value)
            await trio.sleep(0.1)
    while len(read.rows) < position:
        for one in await client.call(log.read, len(read.rows)):
            read.apply(one)
    assert followed.rows == store.rows[:position] == read.rows[:position]


async def resume(client: replog.Client) -> None:
    """Wait until the unfinished upload has expired, and go on from a cursor that ``seed`` left."""
    store = Copy()
    with trio.fail_after(TIMEOUT_S):
        while await client.call(Events.stored_checkpoints) != 1:  # noqa: ASYNC110
            await trio.sleep(0.05)
    store.rows = (await _rows(client, Events.notes))[:TRIMMED]
    async with Events.notes.replicate(client, store, after=store.rows[-1]["cursor"]) as replicated:
        assert await replicated.submit("new", expect=2 * len(VALUES)) == await replicated.checkpoint(trim=True)
    assert await _rows(client, Events.notes) == store.rows
    if await _kind_option(client, Events.entries):
        entries = await _rows(client, Events.entries)
        await _await_scheduled_checkpoint(client)
        assert await _rows(client, Events.entries) == entries


async def _rows(client: replog.Client, log: Any) -> list[dict[str, Any]]:
    async with log.replicate(client, store := Copy(), **await _kind_option(client, log)):
        return store.rows


async def dump(client: replog.Client) -> None:
    """Print the entries as the ledger's keys, and the notes. Check the cursors in the checkpoint of the notes."""
    notes, followed = await _rows(client, Events.notes), Copy()
    trimmed = await _raised(Trimmed, client.call(Events.notes.read, notes[0]["cursor"]))
    assert trimmed.first_position == TRIMMED + 1
    await _raised(HistoryReplaced, client.call(Events.notes.read, notes[0]["cursor"].replace("-0-", "-1-")))
    followed.rows = notes[:TRIMMED]
    async with Events.notes.follow(client, after=followed.rows[-1]["cursor"]) as reader:
        while len(followed.rows) < len(notes):
            followed.apply(await anext(reader))
    assert followed.rows == notes

    entries = [row["value"] for row in await _rows(client, Events.entries)]
    state = {f"entry/{name}": f"{position}:{body}" for position, (name, body) in enumerate(entries, 1)}
    print(json.dumps(state | {"count": str(len(entries)), f"last/{len(entries)}": entries[-1][0], "notes": notes}))
