"""``replog table set``, ``replog table delete`` and ``replog timer cancel``: repair a row or a timer."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Any

import attrs
from cyclopts import Parameter

from replog.cli.support import payloads
from replog.cli.support.row_view import changed_text, json_text, row_fields, row_text
from replog.cli_kit.options import DEV_ENDPOINTS, AsJson, Endpoints, Timeout
from replog.cli_kit.printing import print_json, print_line, reporting_result
from replog.errors import ConfigError, OutcomeUnknown

from .table import TableName
from .timer import timer_fields, timer_line

if TYPE_CHECKING:
    from replog.apply.repairs import Repair
    from replog.client.data.repair import RepairClient

_Key = Annotated[str, Parameter(metavar="KEY")]
_DryRun = Annotated[
    bool, Parameter(negative=(), show_default=False, help="Check the repair and show it, but change nothing.")
]
_Reason = Annotated[
    str, Parameter(metavar="TEXT", show_default=False, help="A note that stays in the log with the repair.")
]
_IfMatch = Annotated[
    str | None,
    Parameter(
        metavar="ETAG",
        help="Do nothing unless the row has this etag, from --dry-run or `replog table get --json`. A missing row has "
        "the etag `absent`.",
    ),
]


@attrs.frozen
class _Options:
    """What all repair commands take."""

    is_dry_run: bool
    reason: str
    endpoints: tuple[str, ...]
    timeout_s: float
    is_json: bool


def set_row(
    table: TableName,
    key: _Key,
    row: Annotated[str, Parameter(metavar="ROW", allow_leading_hyphen=True)],
    /,
    *,
    dry_run: _DryRun = False,
    if_match: _IfMatch = None,
    reason: _Reason = "",
    endpoints: Endpoints = DEV_ENDPOINTS,
    timeout: Timeout = 10.0,
    json: AsJson = False,
) -> None:
    """Store a row and update the table's indexes, without running any command of the service. It needs the admin role.

    The row is shown before and after. Nothing is done if it changes between the check and the write. Invalid input
    exits with code 2, and a refusal with code 4.

    Example: `replog table set invoices 1042 '{"customer": "acme", "amount": "19.90"}' --dry-run`

    Args:
        table: The table.
        key: The key, as for `replog table get`.
        row: The whole row as JSON, or `-` to read it from standard input. A missing field gets its default.
    """
    import trio

    if row.startswith("--"):  # a mistyped option must not become a row
        raise ConfigError(
            f"unknown option {row:.100}; if that is the row, write it as a JSON string, in double quotes."
        )
    if row == "-":
        try:
            row = payloads.single(None, is_hex=False).decode().rstrip("\r\n")
        except UnicodeDecodeError:
            raise ConfigError("standard input must be JSON in UTF-8.") from None
    trio.run(_repair_row, table, key, row, if_match, _Options(dry_run, reason, endpoints, timeout, json))


def delete_row(
    table: TableName,
    key: _Key,
    /,
    *,
    dry_run: _DryRun = False,
    if_match: _IfMatch = None,
    reason: _Reason = "",
    endpoints: Endpoints = DEV_ENDPOINTS,
    timeout: Timeout = 10.0,
    json: AsJson = False,
) -> None:
    """Delete a row and its index entries, without running any command of the service. It needs the admin role.

    The row is shown. Nothing is done if it changes between the check and the write.

    Example: `replog table delete invoices 1042 --reason "entered twice"`

    Args:
        table: The table.
        key: The key, as for `replog table get`.
    """
    import trio

    trio.run(_repair_row, table, key, None, if_match, _Options(dry_run, reason, endpoints, timeout, json))


def cancel_timer(
    timer: Annotated[str, Parameter(metavar="TIMER")],
    /,
    *arguments: Annotated[str, Parameter(metavar="NAME=VALUE")],
    dry_run: _DryRun = False,
    reason: _Reason = "",
    endpoints: Endpoints = DEV_ENDPOINTS,
    timeout: Timeout = 10.0,
    json: AsJson = False,
) -> None:
    """Cancel a pending timer. It needs the admin role. Nothing is done if the timer has fired or moved meanwhile.

    Example: `replog timer cancel remind invoice=1042`

    Args:
        timer: An id from `replog timer list`, a service's method, or the name of a plain state machine's timer.
        arguments: After a method, all the arguments that `replog timer list` shows.
    """
    import trio

    given = dict(argument.partition("=")[::2] for argument in arguments)
    has_duplicates = len(given) < len(arguments)
    if has_duplicates or not all("=" in argument for argument in arguments):
        raise ConfigError("each argument must have the form NAME=VALUE, and be given once.")
    trio.run(_cancel_timer, timer, given, _Options(dry_run, reason, endpoints, timeout, json))


async def _repair_row(table: str, key: str, row: str | None, etag: str | None, options: _Options) -> None:
    from replog.client.data.repair import open_repairs

    async with open_repairs(options.endpoints, options.timeout_s) as repairs:
        plan = await repairs.plan_row(table, key, row, etag)
        slot = await _submit(repairs, plan.repair, options, "replog table get")
    before = plan.before
    after = plan.after
    fields = {
        "table": table,
        "key": plan.key,
        "before": None if before is None else before.row,
        "after": None if after is None else after.row,
    }
    if before is not None and before.error:
        fields |= {"before": None, "error": before.error, "stored": row_fields(before)["stored"]}
    lines = [f"{table} {json_text(plan.key)}", f"before: {row_text(before)}", f"after:  {row_text(after)}"]
    if changed := changed_text(fields["before"], fields["after"]):
        lines.append(f"changed: {changed}")
    advice = f"To change only this version of the row, use --if-match {plan.repair.etag} in place of --dry-run."
    _print_result(fields | {"etag": plan.repair.etag}, lines, slot, options, advice)


async def _cancel_timer(which: str, arguments: dict[str, str], options: _Options) -> None:
    from replog.client.data.repair import open_repairs

    async with open_repairs(options.endpoints, options.timeout_s) as repairs:
        timer, repair = await repairs.plan_timer(which, arguments)
        slot = await _submit(repairs, repair, options, "replog timer list")
    lines = [f"before: {timer_line(timer)}", "after:  (no timer)"]
    _print_result({"before": timer_fields(timer), "after": None}, lines, slot, options)


async def _submit(repairs: RepairClient, repair: Repair, options: _Options, reading: str) -> int | None:
    """Make a repair and return its slot, or return None in a dry run. ``reading`` is the command that shows it."""
    from replog.client.data.repair import checked_reason

    checked_reason(options.reason)
    try:
        return None if options.is_dry_run else await repairs.submit(repair, options.reason)
    except OutcomeUnknown as error:
        error.add_note(f"run `{reading}` to see whether the repair was made.")
        raise


def _print_result(
    fields: dict[str, Any], lines: list[str], slot: int | None, options: _Options, advice: str = ""
) -> None:
    with reporting_result("nothing was changed" if slot is None else "the repair was made"):
        if options.is_json:
            print_json(fields | {"is_dry_run": slot is None, "slot": slot})
            return
        result = f"Dry run: nothing was changed. {advice}".strip() if slot is None else f"Repaired in slot {slot:,}."
        for line in (*lines, result):
            print_line(line)
