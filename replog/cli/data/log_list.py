"""``replog log list``: show the extent and the checkpoint of each ``Log``."""

import attrs
lazy import trio

from replog.cli.kit.options import DEV_ENDPOINTS, AsJson, Endpoints, Timeout
from replog.cli.kit.printing import new_table, print_json, print_note, print_table
lazy from replog.client import connect
lazy from replog.operations.data.data_reader import DataReader
lazy from replog.operations.data.json_log import log_info, log_names


def list_logs(*, endpoints: Endpoints = DEV_ENDPOINTS, timeout: Timeout = 10.0, json: AsJson = False) -> None:
    """List each Log of the service, with its first and last position, and its checkpoint's position and size.

    Example: `replog log list`
    """
    trio.run(_list, endpoints, timeout, json)


async def _list(endpoints: tuple[str, ...], timeout_s: float, is_json: bool) -> None:
    async with connect(endpoints, name="replog log list") as client:
        reader = DataReader(client, timeout_s=timeout_s)
        logs = [await log_info(reader, name) for name in log_names(await reader.tables(count_max=0))]
    if is_json:
        print_json({"logs": logs})
    elif not logs:
        print_note("the state machine has no Log; `replog log tail` prints the cluster's own log of commands")
    else:
        numeric = ("RECORDS", "FIRST", "LAST", "CHECKPOINT", "CHECKPOINT BYTES")
        table = new_table("LOG", *numeric, right=numeric, whole=["LOG"])
        for log in logs:
            table.add_row(*("-" if cell is None else str(cell) for cell in attrs.astuple(log)))
        print_table(table)
