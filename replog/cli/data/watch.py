"""``replog watch``: print the keys with a prefix, and then every change to them."""

import json
from collections.abc import Callable
from functools import partial
from typing import Annotated, Any, Final

import msgspec
from cyclopts import Parameter
lazy import trio

from replog.cli.inputs import payloads
from replog.cli.inputs.arguments import as_usage_error
from replog.cli.kit.options import DEV_ENDPOINTS, AsJson, Endpoints, Timeout
from replog.cli.kit.printing import print_json, print_lines, print_note
from replog.errors import CommandFailed
from replog.support.size_groups import change_groups
lazy from replog.cli.views.log_records import print_records
lazy from replog.client import Client, ClientOptions, WatchBatch, connect
lazy from replog.operations.data.json_log import LOG_MARK

type _Change = dict[str, Any]
"""The fields of one change, as ``--json`` prints them."""

_DECODED_BYTES_MAX: Final = 64 * 1024
"""How many bytes of rows one query sends to a node for decoding. A larger row is sent alone."""


def watch(
    prefix: Annotated[str, Parameter(show_default=False)] = "",
    /,
    *,
    endpoints: Endpoints = DEV_ENDPOINTS,
    after: Annotated[str | None, Parameter(metavar="CURSOR")] = None,
    once: Annotated[bool, Parameter(negative=(), show_default=False)] = False,
    is_hex: payloads.Hex = False,
    timeout: Timeout = 10.0,
    json: AsJson = False,
) -> None:
    """Print the keys with a prefix and their values, and then every change to them, until Ctrl-C.

    Each line is `put KEY VALUE` or `delete KEY`. With --json, each batch is one object on one line, with its cursor and
    with keys and values in hex.

    If PREFIX is the name of a table of a typed service, only its rows are watched, and keys and rows are printed as
    JSON. With --json, each change then also has `is_deleted`. For the name of a Log, the text output is that of
    `replog log tail`.

    Example: `replog watch flags/`

    Args:
        prefix: The key prefix, or the name of a table. By default, all keys are watched.
        after: Resume after a cursor that --json printed.
        once: Exit after the snapshot, or with --after, after the first batch.
        is_hex: Read the prefix, and print keys and values, in hexadecimal.
        timeout: Seconds for which no leader may be reachable.
    """
    trio.run(_watch, endpoints, payloads.single(prefix, is_hex=is_hex), after, once, is_hex, timeout, json)


async def _watch(
    endpoints: tuple[str, ...],
    prefix: bytes,
    after: str | None,
    is_once: bool,
    is_hex: bool,
    timeout_s: float,
    is_json: bool,
) -> None:
    """Print the changes under a key prefix. If the prefix names a table or a log, print its decoded rows or records."""
    async with connect(endpoints, name="replog watch", options=ClientOptions(timeout_s=timeout_s)) as client:
        name = prefix.decode(errors="replace")
        is_name = not is_hex and all(word.isidentifier() for word in name.split("."))
        tables = await _table_names(client) if is_name else []
        table = name if name in tables else None
        if table is None and {name + LOG_MARK, f"{name}._checkpoints.headers"} <= set(tables):
            print_note(
                f"{name} is a log; `replog log tail {name} --follow` prints its records, also with --json or --after"
            )
            if not is_json and after is None:
                await print_records(client, name, "start", None, is_endless=not is_once, is_json=False)
                return
        with as_usage_error("{}."):
            batches = client.watch(prefix if table is None else prefix + b"/", after=after, timeout=timeout_s)
        async for batch in batches:
            if table is None:
                changes = [{"key": change.key, "value": change.value} for change in batch.changes]
                line_of = partial(_bytes_line, is_hex=is_hex)
                _print_batch(batch, changes, line_of, is_json=is_json)
            else:
                _print_batch(batch, await _decode(client, table, batch, timeout_s), _row_line, is_json=is_json)
            if is_once and batch.is_complete:
                return


async def _table_names(client: Client) -> list[str]:
    """Return the names of the service's tables. A plain state machine has none."""
    try:
        return msgspec.json.decode(await client.query(msgspec.msgpack.encode(("?tables", {}))), type=list[str])
    except CommandFailed, msgspec.DecodeError, UnicodeDecodeError:
        return []


async def _decode(client: Client, table: str, batch: WatchBatch[bytes, bytes], timeout_s: float) -> list[_Change]:
    """Have a node, which has the service's classes, convert the changes of a batch to JSON values."""
    rows = []
    for chunk in change_groups(batch.changes, _DECODED_BYTES_MAX):
        request = msgspec.msgpack.encode(("?rows", {"table": table, "changes": chunk}))
        rows += json.loads(await client.query(request, timeout=timeout_s))
    return [
        {"key": key, "value": row, "is_deleted": change.value is None}
        for change, (key, row) in zip(batch.changes, rows, strict=True)
    ]


def _print_batch(
    batch: WatchBatch[bytes, bytes], changes: list[_Change], line_of: Callable[[_Change], str], *, is_json: bool
) -> None:
    if is_json:
        position = {"slot": batch.slot, "cursor": batch.cursor, "reset": batch.reset, "is_complete": batch.is_complete}
        print_json(position | {"changes": changes}, is_line=True)
        return
    if batch.reset:
        print_note(f"snapshot at slot {batch.slot:,}")
    print_lines(map(line_of, changes))


def _row_line(change: _Change) -> str:
    key = json.dumps(change["key"])
    return f"delete {key}" if change["is_deleted"] else f"put {key} {json.dumps(change['value'])}"


def _bytes_line(change: _Change, *, is_hex: bool) -> str:
    key = payloads.shown(change["key"], is_hex=is_hex)
    value = change["value"]
    return f"delete {key}" if value is None else f"put {key} {payloads.shown(value, is_hex=is_hex)}"
