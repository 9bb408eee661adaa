"""``replog timer list``: show the timers that have failed recently."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from replog.cli_kit.exit_codes import ExitCode
from replog.cli_kit.options import DEV_ENDPOINTS, AsJson, Endpoints, Timeout
from replog.errors import CommandFailed, Refused

if TYPE_CHECKING:
    from replog.apply.timers.failed_timers import FailedTimer, FailedTimers


def list_timers(*, endpoints: Endpoints = DEV_ENDPOINTS, timeout: Timeout = 10.0, json: AsJson = False) -> int:
    """Show the last 100 timers that failed, oldest first, with their arguments and errors.

    A failed timer is not retried. The list is part of the replicated state, so it survives restarts and failovers. It
    shows user data, and needs the same role as a query.

    Example: `replog timer list --endpoints 10.0.0.1:7101`
    """
    import trio

    from replog.cli_kit.printing import print_json, print_line

    failed = trio.run(_fetch, endpoints, timeout)
    rows = [_describe(timer) for timer in failed.recent]
    if json:
        print_json({"failed_count": failed.count, "failed": rows})
        return ExitCode.OK
    print_line(
        f"Failed timers: {failed.count:,}" + (f"; the last {len(rows)} follow" if len(rows) < failed.count else "")
    )
    for row in rows:
        print_line(f"{row['time']}  slot {row['slot']:,}  {row['call']}  {row['error']}")
    return ExitCode.OK


async def _fetch(endpoints: tuple[str, ...], timeout_s: float) -> FailedTimers:
    import msgspec

    from replog.apply.timers.failed_timers import FAILED_TIMERS_QUERY, FailedTimers
    from replog.client import connect

    async with connect(endpoints, name="replog timer list") as client:
        try:
            return msgspec.msgpack.decode(await client.query(FAILED_TIMERS_QUERY, timeout=timeout_s), type=FailedTimers)
        except (CommandFailed, msgspec.DecodeError, UnicodeDecodeError):
            raise Refused(
                "the leader's release keeps no list of failed timers; upgrade it, or search its log for timer_failed."
            ) from None


def _describe(timer: FailedTimer) -> dict[str, Any]:
    from datetime import UTC, datetime

    time = datetime.fromtimestamp(timer.time_ms / 1000, UTC).isoformat(timespec="milliseconds")
    place = {"time": time, "slot": timer.slot, "offset": timer.offset}
    return {**place, "method": timer.method, "call": _call_text(timer), "error": timer.error}


def _call_text(timer: FailedTimer) -> str:
    """Return a service's call with its arguments as they are stored, or else the timer's name and payload."""
    from replog.service.methods import decode_request

    try:
        arguments = decode_request(timer.payload).arguments
    except ValueError:  # a plain state machine's payload, or a truncated one
        arguments = {"name": timer.name, "payload": timer.payload}
    return f"{timer.method}({', '.join(f'{name}={value!r}' for name, value in arguments.items())})"
