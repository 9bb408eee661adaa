"""``replog timer list``: show the timers that have failed recently, and the parked and pending ones."""

from typing import Annotated, Any, NamedTuple

import trio
from cyclopts import Parameter

from replog.apply.inspection import Summary
from replog.apply.timers.failed_timers import PAYLOAD_BYTES_KEPT, FailedTimer
from replog.cli.kit.exit_codes import ExitCode
from replog.cli.kit.options import DEV_ENDPOINTS, AsJson, Endpoints, Timeout, WholeNumber
from replog.cli.kit.printing import json_text, print_json, print_line, print_lines, print_note
from replog.cli.views.logged_calls import brief
from replog.client import connect
from replog.operations.data.data_reader import PARKED_CURSOR, DataReader, PendingTimer, TimerPage, bytes_text, time_text
from replog.service.calls.methods import decode_request
from replog.service.tools.json.json_form import untyped_to_json


class _Timers(NamedTuple):
    """What ``replog timer list`` shows. ``failed`` has the JSON fields of the recent failures."""

    failed_count: int
    failed: list[dict[str, Any]]
    summary: Summary
    parked: TimerPage
    pending: TimerPage


def list_timers(
    *,
    method: Annotated[str, Parameter(metavar="METHOD", show_default=False)] = "",
    limit: WholeNumber = 100,
    after: Annotated[str | None, Parameter(metavar="CURSOR")] = None,
    endpoints: Endpoints = DEV_ENDPOINTS,
    timeout: Timeout = 10.0,
    json: AsJson = False,
) -> int:
    """Show the last 100 failures of timers, then the parked timers, and then the pending ones, each earliest first.

    A timer whose command has raised anything but `Rejected` is parked until you retry or cancel it. Parked and pending
    timers are shown with the id that `replog timer retry` and `replog timer cancel` take. The lists are part of the
    replicated state, so they survive restarts and failovers. They show user data, and need the same role as a query.
    Long arguments are shortened, except with --json.

    Example: `replog timer list --method remind`

    Args:
        method: Show only the timers that call this method of a service.
        limit: The most parked timers to show, and the most pending ones.
        after: Go on after the cursor that an earlier list printed.
    """
    failed_count, rows, summary, parked, pending = trio.run(_fetch, endpoints, method, limit, after, timeout)
    if json:
        print_json(
            {
                "failed_count": failed_count,
                "failed": rows,
                "parked_count": summary.timers_parked,
                "parked": list(map(timer_fields, parked.timers)),
                "parked_next": parked.next,
                "pending_count": summary.timers_pending,
                "pending": list(map(timer_fields, pending.timers)),
                "next": pending.next,
            }
        )
        return ExitCode.OK
    print_line(
        f"Failed timers: {failed_count:,}" + (f"; the last {len(rows)} follow" if len(rows) < failed_count else "")
    )
    for row in rows:
        print_line(f"{row['time']}  slot {row['slot']:,}  {row['call']}  {row['error']}")
    if summary.timers_parked:
        _print_page("Parked", summary.timers_parked, parked)
    _print_page("Pending", summary.timers_pending, pending)
    return ExitCode.OK


def _print_page(kind: str, count: int, page: TimerPage) -> None:
    shown = len(page.timers)
    print_line(f"{kind} timers: {count:,}" + (f"; {shown:,} follow" if shown < count else ""))
    print_lines(map(timer_line, page.timers))
    if page.next is not None:
        print_note(f"there may be more; raise --limit, or go on with --after {page.next}")


async def _fetch(endpoints: tuple[str, ...], method: str, limit: int, after: str | None, timeout_s: float) -> _Timers:
    """Read the recent timer failures, and one page each of the pending and the parked timers."""
    async with connect(endpoints, name="replog timer list") as client:
        reader = DataReader(client, timeout_s=timeout_s)
        summary = await reader.summary()
        failed = await reader.failed_timers()
        page = await reader.first_timers(method, after, limit)
        parked = pending = TimerPage([], None)
        if after is None:
            parked = await reader.first_timers(method, PARKED_CURSOR, limit)
        if (after or "") < PARKED_CURSOR:  # a cursor continues only its own list
            pending = page
        else:
            parked = page
        recent = [timer for timer in failed.recent if method in ("", timer.method)]
        if method and not (pending.timers or parked.timers or recent):
            await reader.check_method(method)
        calls = await reader.calls([timer.payload for timer in recent])
    rows = [_describe(timer, call.arguments) for timer, call in zip(recent, calls, strict=True)]
    return _Timers(failed.count, rows, summary, parked, pending)


def timer_fields(timer: PendingTimer) -> dict[str, Any]:
    """Return a timer's fields for ``--json``. Only a parked one has ``error``."""
    call = {"method": timer.method, "arguments": timer.arguments}
    error = {"error": timer.error} if timer.error else {}
    return {"id": timer.id, "time": timer.time, **call, "is_internal": bool(timer.internal), **error}


def timer_line(timer: PendingTimer) -> str:
    """Format a timer: its time, its id, its call, and the error of a parked one."""
    return "  ".join([timer.time, timer.id, _call_text(timer.method, timer.arguments), timer.error]).rstrip()


def _call_text(method: str, arguments: dict[str, Any] | None) -> str:
    """Format a call with the start of each argument's JSON form."""
    if arguments is None:
        return f"{method} (arguments of more than {PAYLOAD_BYTES_KEPT:,} bytes are not kept)"
    return " ".join([method, *(f"{name}={brief(json_text(value))}" for name, value in arguments.items())])


def _describe(timer: FailedTimer, decoded: dict[str, Any] | None) -> dict[str, Any]:
    arguments = _stored_arguments(timer) if decoded is None else decoded
    place = {"time": time_text(timer.time_ms), "slot": timer.slot, "offset": timer.offset}
    call = {"method": timer.method, "arguments": arguments, "call": _call_text(timer.method, arguments)}
    return place | call | {"error": timer.error}


def _stored_arguments(timer: FailedTimer) -> dict[str, Any] | None:
    """Return arguments that do not fit their method as they are stored, or None if the state kept only their start.

    For a plain state machine, return the timer's name and payload.
    """
    if not (timer.name or timer.payload):  # it was erased
        return {}
    try:
        return {name: untyped_to_json(value) for name, value in decode_request(timer.payload).arguments.items()}
    except ValueError:
        if timer.method != "apply" and len(timer.payload) == PAYLOAD_BYTES_KEPT:
            return None
        return {"name": bytes_text(timer.name), "payload": bytes_text(timer.payload)}
