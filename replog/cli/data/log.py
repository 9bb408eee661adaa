"""``replog log tail``: print or follow the records of a ``Log``, or the committed slots."""

import math
from contextlib import aclosing
from fnmatch import fnmatchcase
from typing import Annotated

import trio
from cyclopts import Parameter

from replog.cli.inputs.arguments import check_at_least
from replog.cli.kit.options import DEV_ENDPOINTS, AsJson, Endpoints, Seconds, WholeNumber
from replog.cli.kit.printing import print_json, print_line, print_note
from replog.cli.views.status_table import unavailable
from replog.client import Client, ClientOptions, connect
from replog.client.admin.cluster_report import ClusterReport
from replog.client.admin.requests import ask_acknowledged
from replog.client.admin.status_poll import survey
from replog.client.log_subscription import through_outages
from replog.errors import Compacted, ConfigError
lazy from replog.cli.views.entry_view import entry_fields, entry_line
lazy from replog.cli.views.log_records import print_records
lazy from replog.cli.views.logged_calls import ArgumentConverter, LoggedCall, calls_in
lazy from replog.service.tools.json.cli_values import closest

LINES = 10
SEARCHED_SLOTS_MIN = 256


def tail(
    name: Annotated[str | None, Parameter(metavar="NAME")] = None,
    /,
    *,
    endpoints: Endpoints = DEV_ENDPOINTS,
    from_slot: Annotated[WholeNumber | None, Parameter(name="--from", metavar="SLOT")] = None,
    after: Annotated[str | None, Parameter(metavar="POSITION")] = None,
    lines: Annotated[WholeNumber | None, Parameter(name=("--lines", "-n"))] = None,
    method: Annotated[str | None, Parameter(metavar="NAME")] = None,
    follow: Annotated[bool, Parameter(name=("--follow", "-f"), negative=(), show_default=False)] = False,
    timeout: Seconds | None = None,
    json: AsJson = False,
) -> None:
    """Print the records of the Log NAME, or without a name the cluster's committed slots, oldest first.

    A record is one line with its position, its time and its value as JSON. With --json, it is one object on one line,
    which also has its cursor.

    A slot is shown with its number, log time, kind and a preview of the first command.
    Each call of a typed service is shown on a line, with its arguments. So is each repair, such as `table set`. Timers
    are not in the log. With --json, each slot is one object on one line, with its complete commands in hex, and its
    complete calls under `calls`.

    Example: `replog log tail orders --lines 20 --follow`

    Args:
        name: A log that `replog log list` shows.
        from_slot: The first slot to print. By default, the most recent slots are printed.
        after: Print the records after this position or cursor, or with `start` all that the log has.
        lines: How many recent records or slots to print; 10 by default. With --after, the most records to print.
        method: Show only the calls of this method, or of those that match a pattern such as 'mail.*'.
        follow: Keep printing records or slots as they are committed, until Ctrl-C.
        timeout: Seconds to wait for an answer; 10 by default, or 2 without NAME.
    """
    check_at_least("--from", from_slot, 1, "; slots count from 1")
    check_at_least("--lines", lines, 0)
    recent = LINES if lines is None else lines
    if name is None:
        if after is not None:
            raise ConfigError("--after needs the name of a log, which `replog log list` shows; for slots, use --from.")
        trio.run(_tail, endpoints, from_slot, recent, method, follow, timeout or 2.0, json)
    elif from_slot is not None or method is not None:
        raise ConfigError("--from and --method select slots; for the records of a log, use --after.")
    else:
        count = recent if after is None else lines
        trio.run(_tail_records, endpoints, name, after, count, follow, timeout or 10.0, json)


async def _tail_records(
    endpoints: tuple[str, ...],
    name: str,
    after: str | None,
    count: int | None,
    is_endless: bool,
    timeout_s: float,
    is_json: bool,
) -> None:
    async with connect(endpoints, name="replog log tail", options=ClientOptions(timeout_s=timeout_s)) as client:
        await print_records(client, name, after, count, is_endless=is_endless, is_json=is_json)


async def _tail(
    endpoints: tuple[str, ...],
    from_slot: int | None,
    lines: int,
    method: str | None,
    is_endless: bool,
    timeout_s: float,
    is_json: bool,
) -> None:
    """Print the slots from ``from_slot`` on, or the last ``lines`` slots. With ``method``, print only its calls."""
    report = await survey(endpoints, timeout_s=timeout_s)
    acknowledged = await ask_acknowledged(endpoints, report.cluster_id) if report.leader else None
    first, last = bounds(report, from_slot, lines, acknowledged=acknowledged or 0)
    if acknowledged is None and not is_endless:
        print_note("no leader answers reads, so the newest slots may be missing")
    if first > last and not is_endless and method is None:
        return
    async with connect(endpoints, name="replog log tail") as client:
        converter = ArgumentConverter(client, timeout_s)
        if method is not None:
            if from_slot is None:
                oldest = _oldest_slot(report)
                count = lines
            else:
                oldest = from_slot
                count = 1  # one match shows that there is something to print
            matches = await _last_matches(client, method, oldest, last, count)
            wants_past_calls = bool(lines or from_slot)
            if not matches and wants_past_calls:
                _check_method(method, await converter.method_names())
                print_note(f"no call of {method} is in the slots {oldest:,} to {last:,}")
            if not (matches or is_endless):
                return
            first = from_slot or min(matches, default=last + 1)
        await _print_slots(client, converter, first, math.inf if is_endless else last, method, is_json=is_json)


async def _print_slots(
    client: Client, converter: ArgumentConverter, first: int, last: float, method: str | None, *, is_json: bool
) -> None:
    """Print the slots from ``first`` to ``last``. If ``last`` is infinite, go on through outages."""
    async with aclosing(client.follow(first)) as log:
        entries = through_outages(log, print_note) if math.isinf(last) else log
        async for entry in entries:
            calls = _calls(entry.value, method)
            if calls or method is None:
                await converter.convert(calls)
                _print_entry(entry.slot, entry.value, calls, is_json=is_json)
            if entry.slot >= last:
                return


def _calls(value: bytes, method: str | None) -> list[LoggedCall]:
    return [call for call in calls_in(value) if method is None or fnmatchcase(call.method, method)]


async def _last_matches(client: Client, method: str, oldest: int, last: int, count: int) -> list[int]:
    """Return the last ``count`` slots with a call of ``method``. It searches backwards, range by range."""
    found: list[int] = []
    size = SEARCHED_SLOTS_MIN
    while len(found) < count and last >= oldest:
        first = max(oldest, last - size + 1)
        try:
            async with aclosing(client.follow(first)) as log:
                async for entry in log:
                    if _calls(entry.value, method):
                        found.append(entry.slot)
                    if entry.slot >= last:
                        break
        except Compacted as error:  # the log was compacted during the search
            oldest = max(first + 1, error.first_slot)
            continue
        last, size = first - 1, 2 * size
    return sorted(set(found), reverse=True)[:count]


def _check_method(method: str, names: list[str] | None) -> None:
    """Raise ``ConfigError`` if the service has no method that matches."""
    if names is not None and not any(fnmatchcase(name, method) for name in names):
        advice = closest(method, names) or "; `replog call` lists the methods."
        raise ConfigError(f"the service has no method {method:.100}{advice}")


def bounds(report: ClusterReport, from_slot: int | None, lines: int, *, acknowledged: int) -> tuple[int, int]:
    """Return the first and last committed slot for ``replog log tail`` to print.

    ``acknowledged`` is the last slot that the leader confirms as committed. The range extends at least that far.

    Raises:
        Unavailable: No node responded.
        Compacted: Every node has compacted ``from_slot``.
    """
    up = [member for member in report.members if member.up]
    if not up:
        raise unavailable("cannot read the log", report)
    last = max(acknowledged, *(member.chosen_slots for member in up))
    oldest = _oldest_slot(report)
    if from_slot is None:
        return max(oldest, last - lines + 1), last
    if from_slot < oldest:
        message = f"slot {from_slot:,} is compacted away on every node; the log begins at slot {oldest:,}."
        raise Compacted(message, first_slot=oldest)
    return from_slot, last


def _oldest_slot(report: ClusterReport) -> int:
    """Return the oldest slot that a responding node still has in its log. At least one must have responded."""
    return min(member.compacted_through or 0 for member in report.members if member.up) + 1


def _print_entry(slot: int, value: bytes, calls: list[LoggedCall], *, is_json: bool) -> None:
    if is_json:
        decoded = {"calls": [call.fields() for call in calls]} if calls else {}
        print_json(entry_fields(slot, value) | decoded, is_line=True)
        return
    first = str(calls[0]) if calls else ""
    line = entry_line(slot, value, first)
    print_line(line)
    call_column = len(line) - len(first)
    for call in calls[1:]:
        print_line(f"{slot:>11,}".ljust(call_column) + str(call))
