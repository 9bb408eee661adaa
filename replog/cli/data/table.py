"""``replog table list``, ``get`` and ``scan``: read rows without the service's code."""

from collections.abc import Awaitable, Callable
from typing import Annotated

import trio
from cyclopts import Parameter

from replog.cli.inputs.arguments import consistency_of
from replog.cli.kit.exit_codes import ExitCode
from replog.cli.kit.options import DEV_ENDPOINTS, AsJson, Endpoints, Timeout, WholeNumber
from replog.cli.kit.printing import json_text, new_table, print_json, print_line, print_note, print_result, print_table
from replog.cli.views.row_view import row_fields, row_text
from replog.client import connect
from replog.errors import Refused
from replog.operations.data.data_reader import DataReader, Row, RowFilter, TableInfo
lazy from replog.service.tools.replay.stored_values import only_key

TableName = Annotated[str, Parameter(metavar="TABLE", show_default=False)]
_Stale = Annotated[
    bool, Parameter(negative=(), show_default=False, help="Let any node answer from its own state, without a leader.")
]


def _read[T](
    ask: Callable[[DataReader], Awaitable[T]], endpoints: tuple[str, ...], timeout_s: float, is_stale: bool
) -> T:
    async def run() -> T:
        async with connect(endpoints, name="replog table") as client:
            return await ask(DataReader(client, consistency=consistency_of(stale=is_stale), timeout_s=timeout_s))

    return trio.run(run)


def list_tables(
    *, stale: _Stale = False, endpoints: Endpoints = DEV_ENDPOINTS, timeout: Timeout = 10.0, json: AsJson = False
) -> None:
    """List the tables of a service and of its parts, with their types, indexes and up to 100,000 rows counted.

    The internal tables of queues, locks and key-value stores come last, by name only. --json has their types too.

    Example: `replog table list --endpoints 10.0.0.1:7101`
    """

    async def ask(reader: DataReader) -> tuple[bool, list[TableInfo]]:
        return await reader.is_service(), await reader.tables()

    is_service, tables = _read(ask, endpoints, timeout, stale)
    if json:
        names = ("name", "key_type", "row_type", "fields", "indexes", "rows", "has_more_rows")
        listed = [{name: getattr(one, name) for name in names} | {"is_internal": bool(one.internal)} for one in tables]
        print_json({"is_service": is_service, "tables": listed})
    elif is_service:
        _print_tables(tables)
    else:
        print_line(
            "The state machine is not a replog.Service, so it has no tables. `replog table get`, `scan` and `export` "
            "take a key prefix in place of a table."
        )


def _print_tables(tables: list[TableInfo]) -> None:
    """Print the service's own tables in full, and then one line for the tables of each recipe."""
    shown = new_table("table", "rows", "key", "row", "indexes", right=["rows"], whole=["table", "rows"])
    recipes: dict[str, list[str]] = {}
    for one in tables:
        rows = f"{one.rows:,}+" if one.has_more_rows else f"{one.rows:,}"
        if one.internal:
            recipes.setdefault(one.name.partition(".")[0], []).append(f"{one.name} ({rows})")
        else:
            shown.add_row(one.name, rows, one.key_type, one.row_type, ", ".join(one.indexes))
    print_table(shown)
    if recipes:
        print_line("")
        print_line("Internal tables of the recipes, with their numbers of rows:")
    for names in recipes.values():
        print_line(f"  {', '.join(names)}")


def get(
    table: TableName,
    key: Annotated[str | None, Parameter(metavar="KEY")] = None,
    /,
    *,
    stale: _Stale = False,
    endpoints: Endpoints = DEV_ENDPOINTS,
    timeout: Timeout = 10.0,
    json: AsJson = False,
) -> int:
    """Print one row as JSON, in the form that `replog table set` takes. Exit with code 4 if there is no such row.

    With --json, the result also has the row's etag, for `replog table set --if-match`.

    Example: `replog table get invoices 1042`

    Args:
        table: The table. For a plain state machine, the key or its first part.
        key: The key as JSON, except that strings, dates, UUIDs and enum members need no quotes. Put `--` before a key
            that starts with a dash.
    """

    async def ask(reader: DataReader) -> Row | None:
        if key is None and await reader.is_service():
            return await reader.get(table, only_key((await reader.table(table)).key_type))
        return await reader.get(table, key or "")

    row = _read(ask, endpoints, timeout, stale)
    if row is None:
        raise Refused(
            f"there is no row {' '.join(filter(None, (table, key))):.200}; `replog table scan` shows the keys."
        )
    print_result({"table": table, **row_fields(row)}, row_text(row), is_json=json)
    return ExitCode.REFUSED if row.error else ExitCode.OK


def scan(
    table: TableName = "",
    /,
    *,
    index: Annotated[str | None, Parameter(metavar="NAME")] = None,
    value: Annotated[str | None, Parameter(metavar="VALUE")] = None,
    prefix: Annotated[str | None, Parameter(metavar="VALUE")] = None,
    start: Annotated[str | None, Parameter(metavar="VALUE")] = None,
    stop: Annotated[str | None, Parameter(metavar="VALUE")] = None,
    reverse: Annotated[bool, Parameter(negative=(), show_default=False)] = False,
    limit: WholeNumber = 100,
    after: Annotated[str | None, Parameter(metavar="CURSOR")] = None,
    stale: _Stale = False,
    endpoints: Endpoints = DEV_ENDPOINTS,
    timeout: Timeout = 10.0,
    json: AsJson = False,
) -> None:
    """Print keys and rows as JSON, one pair a line, in the order of the keys or of an index.

    Up to 1,000 rows and about 1 MiB come from one state. For one snapshot of more, use `replog table export`.

    Example: `replog table scan invoices --index by_customer --value acme`

    Args:
        table: The table. For a plain state machine, a key prefix.
        index: Use this index. The next four options then refer to its values instead of the keys.
        value: Only rows with this value.
        prefix: Only those that start with this string, these bytes, or the items of this tuple.
        start: The inclusive lower bound.
        stop: The exclusive upper bound.
        reverse: Go in descending order.
        limit: The most rows to print.
        after: Go on after the cursor that the same scan printed.
    """
    wanted = RowFilter(index=index, value=value, prefix=prefix, start=start, stop=stop, is_reverse=reverse)
    rows: list[Row] = []

    async def ask(reader: DataReader) -> str | None:
        cursor = after
        left = limit
        while True:
            page = await reader.scan(table, wanted, after=cursor, limit=left)
            cursor, left = page.next, left - len(page.rows)
            if json:
                rows.extend(page.rows)
            else:
                for row in page.rows:
                    print_line(f"{json_text(row.key)} {row_text(row)}")
            if cursor is None or left <= 0:
                return cursor

    cursor = _read(ask, endpoints, timeout, stale)
    if json:
        print_json({"table": table, "rows": list(map(row_fields, rows)), "next": cursor})
    elif cursor is not None:
        print_note(f"there are more rows; raise --limit, or go on with --after {cursor}")
