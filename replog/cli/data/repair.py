"""``replog table set`` and ``delete``, ``replog timer cancel`` and ``retry``: repair a row or a timer."""

from collections.abc import Callable, Iterable
from contextlib import aclosing, closing
from functools import partial
from itertools import batched
from typing import Annotated, Any

import attrs
import trio
from cyclopts import Parameter

from replog.apply.inspection import PAGE_ROWS_MAX
from replog.apply.repairs import Repair, TimerRepair, TimerRetry
from replog.cli.inputs import payloads
from replog.cli.inputs.arguments import parse_pairs
from replog.cli.kit.options import DEV_ENDPOINTS, AsJson, Endpoints, Timeout
from replog.cli.kit.printing import (
    json_text,
    print_json_with_list,
    print_line,
    print_lines,
    print_result,
    reporting_result,
)
from replog.cli.views.row_view import changed_text, row_fields, row_text
from replog.errors import ConfigError, OutcomeUnknown
from replog.operations.data.data_reader import PendingTimer
from replog.operations.data.repair import RepairClient, check_cancellation, check_retry, checked_reason, open_repairs

from .spool import Spool
from .table import TableName
from .timer import timer_fields, timer_line

_Key = Annotated[str, Parameter(metavar="KEY")]
_DryRun = Annotated[
    bool, Parameter(negative=(), show_default=False, help="Check the repair and show it, but change nothing.")
]
_Reason = Annotated[
    str, Parameter(metavar="TEXT", show_default=False, help="A note that stays in the log with the repair.")
]
_Timer = Annotated[str, Parameter(metavar="TIMER", show_default=False)]
_Argument = Annotated[str, Parameter(metavar="NAME=VALUE")]
_Flag = Annotated[bool, Parameter(negative=(), show_default=False)]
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
    trio.run(_repair_row, table, key, None, if_match, _Options(dry_run, reason, endpoints, timeout, json))


def cancel_timer(
    timer: _Timer = "",
    /,
    *arguments: _Argument,
    all_parked: _Flag = False,
    dry_run: _DryRun = False,
    reason: _Reason = "",
    endpoints: Endpoints = DEV_ENDPOINTS,
    timeout: Timeout = 10.0,
    json: AsJson = False,
) -> None:
    """Cancel a pending or parked timer. It needs the admin role. Nothing is done if it has fired or moved meanwhile.

    Example: `replog timer cancel remind invoice=1042`

    Args:
        timer: An id from `replog timer list`, a service's method, or the name of a plain state machine's timer.
        arguments: After a method, all the arguments that `replog timer list` shows.
        all_parked: Cancel every parked timer, or those of the method TIMER.
    """
    given = _timer_arguments(timer, arguments, all_parked, "--all-parked")
    options = _Options(dry_run, reason, endpoints, timeout, json)
    if given is None:
        trio.run(_repair_parked, TimerRepair, check_cancellation, timer, given, options, "Cancelled")
    else:
        trio.run(_cancel_timer, timer, given, options)


def retry_timer(
    timer: _Timer = "",
    /,
    *arguments: _Argument,
    all: _Flag = False,
    force: _Flag = False,
    dry_run: _DryRun = False,
    reason: _Reason = "",
    endpoints: Endpoints = DEV_ENDPOINTS,
    timeout: Timeout = 10.0,
    json: AsJson = False,
) -> None:
    """Run a parked timer again, once you have fixed the cause of its failure. It needs the admin role.

    The timer fires at once. Several fire in their original order. One that fails again is parked again, which
    `replog timer list` shows. Repeating this command runs no timer twice.

    Example: `replog timer retry --all`

    Args:
        timer: An id from `replog timer list`, a service's method, or the name of a plain state machine's timer.
        arguments: After a method, all the arguments that `replog timer list` shows.
        all: Retry every parked timer, or those of the method TIMER.
        force: Also retry a timer that an earlier version has set, whose form of the method the code no longer has.
    """
    given = _timer_arguments(timer, arguments, all, "--all")
    options = _Options(dry_run, reason, endpoints, timeout, json)
    trio.run(_repair_parked, TimerRetry, partial(check_retry, is_forced=force), timer, given, options, "Retried")


def _timer_arguments(timer: str, arguments: tuple[str, ...], is_all: bool, option: str) -> dict[str, str] | None:
    """Parse the arguments that select one timer. Return None if ``option`` selects all parked ones."""
    if is_all and not arguments:
        return None
    if is_all or not timer:
        raise ConfigError(f"name one timer, or pass {option} with at most a method.")
    return parse_pairs(arguments)


async def _repair_row(table: str, key: str, row: str | None, etag: str | None, options: _Options) -> None:
    """Set one row, or delete it if ``row`` is None. Print the row before and after the repair."""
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
    async with open_repairs(options.endpoints, options.timeout_s) as repairs:
        timer, repair = await repairs.plan_timer(which, arguments)
        slot = await _submit(repairs, repair, options, "replog timer list")
    lines = [f"before: {timer_line(timer)}", "after:  (no timer)"]
    _print_result({"before": timer_fields(timer), "after": None}, lines, slot, options)


async def _repair_parked(
    kind: type[TimerRepair],
    check: Callable[[PendingTimer], None],
    which: str,
    arguments: dict[str, str] | None,
    options: _Options,
    verb: str,
) -> None:
    """Cancel or retry one timer, or all *parked* ones: those that have failed and wait for an operator.

    No timer is changed unless all pass ``check``.

    Args:
        check: Raises an exception for a timer that must not be repaired.
        which: The timer's id, method or name. For all parked timers, it is their method, or empty for any method.
        arguments: The arguments of the timer's method. None selects all parked timers.
        verb: The first word of the summary, such as ``Retried``.
    """
    with closing(Spool[PendingTimer]()) as selected, closing(Spool[PendingTimer]()) as repaired:

        def select(timers: list[PendingTimer]) -> None:
            for timer in timers:
                check(timer)
            selected.extend(timers)

        async with open_repairs(options.endpoints, options.timeout_s) as repairs:
            if arguments is None:
                async with aclosing(repairs.parked_timers(which)) as pages:
                    async for page in pages:
                        select(page)
            else:
                select([await repairs.find_timer(which, arguments)])
            if options.is_dry_run:
                _print_timers(selected, f"Dry run: nothing was changed. Selected timers: {len(selected):,}.", options)
                return
            for batch in batched(selected, PAGE_ROWS_MAX, strict=False):
                repaired.extend(await repairs.submit_for_each(kind, batch, options.reason))
        _print_timers(repaired, f"{verb} timers: {len(repaired):,}.", options)


def _print_timers(timers: Iterable[PendingTimer], result: str, options: _Options) -> None:
    with reporting_result(result.lower().rstrip(".")):
        if options.is_json:
            print_json_with_list({"is_dry_run": options.is_dry_run}, "timers", map(timer_fields, timers))
        else:
            print_lines(map(timer_line, timers))
            print_line(result)


async def _submit(repairs: RepairClient, repair: Repair, options: _Options, reading: str) -> int | None:
    """Make a repair and return its slot, or return None in a dry run. ``reading`` is the command that shows it."""
    checked_reason(options.reason)
    try:
        return None if options.is_dry_run else await repairs.submit(repair, options.reason)
    except OutcomeUnknown as error:
        error.add_note(f"run `{reading}` to see whether the repair was made.")
        raise


def _print_result(
    fields: dict[str, Any], lines: list[str], slot: int | None, options: _Options, advice: str = ""
) -> None:
    if slot is None:
        done = "nothing was changed"
        result = f"Dry run: nothing was changed. {advice}".strip()
    else:
        done = "the repair was made"
        result = f"Repaired in slot {slot:,}."
    with reporting_result(done):
        print_result(fields | {"is_dry_run": slot is None, "slot": slot}, *lines, result, is_json=options.is_json)
