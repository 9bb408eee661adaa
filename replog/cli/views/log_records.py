"""Finds a ``Log`` by its name, and prints its records for ``replog log tail`` and ``replog watch``."""

import json
import sys
from contextlib import aclosing
from datetime import datetime

import trio

from replog.cli.kit.console import shown_in_json
from replog.cli.kit.printing import print_json, print_line, print_note
from replog.client import Client
from replog.errors import ConfigError, Unavailable
from replog.operations.data.data_reader import DataReader
from replog.operations.data.json_log import JsonLogReader, JsonRecord, last_position, log_names
from replog.service.tools.json.cli_values import closest


async def check_log(client: Client, name: str) -> int:
    """Return the active version of the service. Raise ``ConfigError`` unless it has this log."""
    tables = await DataReader(client).tables(count_max=0)
    if name not in (names := log_names(tables)):
        advice = closest(name, names) or f"; it has {', '.join(names) or 'no part of the class replog.recipes.Log'}."
        raise ConfigError(f"the service has no log {name!r:.100}{advice}")
    return tables[0].version


async def print_records(
    client: Client, name: str, after: str | None, count: int | None, *, is_endless: bool, is_json: bool
) -> None:
    """Print the last ``count`` records, or at most that many after ``after``.

    Unless ``is_endless``, it stops at the position that is last now, however quickly the log grows.
    """
    await check_log(client, name)
    last = await last_position(DataReader(client), name)
    if after is None:
        start = str(max(0, last - (count or 0)))
        left = sys.maxsize
    else:
        start = after
        left = sys.maxsize if count is None else count
    end = sys.maxsize if is_endless else last
    async with aclosing(JsonLogReader(client, name, start, may_skip=after is None, is_cli=True)) as reader:
        records = await reader.read(max(1, left))
        while True:
            for record in records[:left]:
                if record["position"] <= end:
                    _print_record(record, is_json=is_json)
            left -= len(records)
            if left <= 0 or reader.position >= end or not (records or is_endless):
                return
            records = await (_next_through_outages(reader) if is_endless else reader.read(left))


async def _next_through_outages(reader: JsonLogReader) -> list[JsonRecord]:
    report_at_s = trio.current_time()
    while True:
        try:
            await reader.wait()
            return await reader.read()
        except Unavailable as error:
            if trio.current_time() >= report_at_s:
                report_at_s = trio.current_time() + 60
                print_note(f"{error} Retrying until a leader answers.")
        await trio.sleep(0.1)


def _print_record(record: JsonRecord, *, is_json: bool) -> None:
    if is_json:
        print_json(record, is_line=True)
        return
    time = datetime.fromisoformat(record["time"]).isoformat(timespec="milliseconds").replace("+00:00", "Z")
    print_line(f"{record['position']} {time} {shown_in_json(json.dumps(record['value'], ensure_ascii=False))}")
