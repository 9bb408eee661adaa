"""``replog timer list``: show the timers that have failed recently, and the pending ones."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Any

from cyclopts import Parameter

from replog.cli_kit.exit_codes import ExitCode
from replog.cli_kit.options import DEV_ENDPOINTS, AsJson, Endpoints, Timeout, WholeNumber

if TYPE_CHECKING:
    from replog.apply.timers.failed_timers import FailedTimer
    from replog.client.data.data_reader import PendingTimer, TimerPage


def list_timers(
    *,
    method: Annotated[str, Parameter(metavar="METHOD", show_default=False)] = "",
    limit: WholeNumber = 100,
    after: Annotated[str | None, Parameter(metavar="CURSOR")] = None,
    endpoints: Endpoints = DEV_ENDPOINTS,
    timeout: Timeout = 10.0,
    json: AsJson = False,
) -> int:
    """Show the last 100 timers that failed, oldest first, and then the pending timers, the next one first.

    A failed timer is shown with its arguments and error, and is not retried unless the error says so. A pending timer
    is shown with the id that `replog timer cancel` takes. Both lists are part of the replicated state, so they survive
    restarts and failovers. They show user data, and need the same role as a query. Long arguments are shortened, except
    with --json.

    Example: `replog timer list --method remind`

    Args:
        method: Show only the timers that call this method of a service.
        limit: The most pending timers to show.
        after: Go on after the cursor that an earlier list printed.
    """
    import trio

    from replog.cli_kit.printing import print_json, print_line, print_note

    failed_count, rows, pending_count, pending = trio.run(_fetch, endpoints, method, limit, after, timeout)
    if json:
        waiting = {"pending_count": pending_count, "pending": list(map(timer_fields, pending.timers))}
        print_json({"failed_count": failed_count, "failed": rows, **waiting, "next": pending.next})
        return ExitCode.OK
    print_line(
        f"Failed timers: {failed_count:,}" + (f"; the last {len(rows)} follow" if len(rows) < failed_count else "")
    )
    for row in rows:
        print_line(f"{row['time']}  slot {row['slot']:,}  {row['call']}  {row['error']}")
    shown = len(pending.timers)
    print_line(f"Pending timers: {pending_count:,}" + (f"; {shown:,} follow" if shown < pending_count else ""))
    for timer in pending.timers:
        print_line(timer_line(timer))
    if pending.next is not None:
        print_note(f"there may be more; raise --limit, or go on with --after {pending.next}")
    return ExitCode.OK


async def _fetch(
    endpoints: tuple[str, ...], method: str, limit: int, after: str | None, timeout_s: float
) -> tuple[int, list[dict[str, Any]], int, TimerPage]:
    """Return the number of failed timers with the recent ones, and the number of pending timers with a page."""
    from replog.client import connect
    from replog.client.data.data_reader import DataReader, TimerPage

    async with connect(endpoints, name="replog timer list") as client:
        reader = DataReader(client, timeout_s=timeout_s)
        pending_count = (await reader.summary()).timers_pending
        failed = await reader.failed_timers()
        timers: list[PendingTimer] = []
        while True:
            page = await reader.timers(method=method, after=after, limit=limit - len(timers))
            timers, after = timers + page.timers, page.next
            if after is None or len(timers) >= limit:
                break
        recent = [timer for timer in failed.recent if method in ("", timer.method)]
        if method and not timers and not recent:
            await reader.check_method(method)
        calls = await reader.calls([timer.payload for timer in recent])
    rows = [_describe(timer, call.arguments) for timer, call in zip(recent, calls, strict=True)]
    return failed.count, rows, pending_count, TimerPage(timers, after)


def timer_fields(timer: PendingTimer) -> dict[str, Any]:
    """Return a pending timer's fields for ``--json``."""
    call = {"method": timer.method, "arguments": timer.arguments}
    return {"id": timer.id, "time": timer.time, **call, "is_internal": bool(timer.internal)}


def timer_line(timer: PendingTimer) -> str:
    """Format a pending timer: its time, its id, and its call."""
    return "  ".join([timer.time, timer.id, _call_text(timer.method, timer.arguments)])


def _call_text(method: str, arguments: dict[str, Any] | None) -> str:
    """Format a call with the start of each argument's JSON form."""
    from replog.apply.timers.failed_timers import PAYLOAD_BYTES_KEPT
    from replog.cli.support.logged_calls import shortened
    from replog.cli.support.row_view import json_text

    if arguments is None:
        return f"{method} (arguments of more than {PAYLOAD_BYTES_KEPT:,} bytes are not kept)"
    return " ".join([method, *(f"{name}={shortened(json_text(value))}" for name, value in arguments.items())])


def _describe(timer: FailedTimer, decoded: dict[str, Any] | None) -> dict[str, Any]:
    from replog.client.data.data_reader import time_text

    arguments = _stored_arguments(timer) if decoded is None else decoded
    place = {"time": time_text(timer.time_ms), "slot": timer.slot, "offset": timer.offset}
    call = {"method": timer.method, "arguments": arguments, "call": _call_text(timer.method, arguments)}
    return place | call | {"error": timer.error}


def _stored_arguments(timer: FailedTimer) -> dict[str, Any] | None:
    """Return arguments that do not fit their method as they are stored, or None if the state kept only their start.

    For a plain state machine, return the timer's name and payload.
    """
    from replog.apply.timers.failed_timers import PAYLOAD_BYTES_KEPT
    from replog.client.data.data_reader import bytes_text
    from replog.service.calls.methods import decode_request
    from replog.service.tools.json.json_form import untyped_to_json

    if not (timer.name or timer.payload):  # it was erased
        return {}
    try:
        return {name: untyped_to_json(value) for name, value in decode_request(timer.payload).arguments.items()}
    except ValueError:
        if timer.method != "apply" and len(timer.payload) == PAYLOAD_BYTES_KEPT:
            return None
        return {"name": bytes_text(timer.name), "payload": bytes_text(timer.payload)}
