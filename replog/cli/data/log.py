"""``replog log tail``: print or follow the committed slots of the log."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

from cyclopts import Parameter

from replog.cli_kit.options import DEV_ENDPOINTS, AsJson, Endpoints, Timeout, WholeNumber
from replog.cli_kit.printing import note
from replog.errors import Compacted, ConfigError, Unavailable

if TYPE_CHECKING:
    from replog.client.admin.cluster_report import ClusterReport

LINES = 10


def tail(
    *,
    endpoints: Endpoints = DEV_ENDPOINTS,
    from_slot: Annotated[WholeNumber | None, Parameter(name="--from", metavar="SLOT")] = None,
    lines: Annotated[WholeNumber, Parameter(name=("--lines", "-n"))] = LINES,
    follow: Annotated[bool, Parameter(name=("--follow", "-f"), negative=(), show_default=False)] = False,
    timeout: Timeout = 2.0,
    json: AsJson = False,
) -> None:
    """Print committed slots, oldest first: slot number, log time, kind and a preview of the first command.

    With --json, each slot is one object on one line, with its complete commands in hex.

    Example: `replog log tail --lines 20 --follow`

    Args:
        from_slot: The first slot to print. By default, the most recent slots are printed.
        lines: How many recent slots to print when --from is not given.
        follow: Keep printing slots as they are committed, until Ctrl-C.
    """
    import trio

    if from_slot is not None and from_slot < 1:
        raise ConfigError(f"--from must be at least 1, not {from_slot}; slots count from 1.")
    if lines < 0:
        raise ConfigError(f"--lines must be at least 0, not {lines}.")
    trio.run(_tail, endpoints, from_slot, lines, follow, timeout, json)


async def _tail(
    endpoints: tuple[str, ...], from_slot: int | None, lines: int, is_endless: bool, timeout_s: float, is_json: bool
) -> None:
    from contextlib import aclosing

    from replog.client import connect
    from replog.client.admin.requests import ask_acknowledged
    from replog.client.admin.status_poll import survey
    from replog.client.log_subscription import through_outages

    report = await survey(endpoints, timeout_s=timeout_s)
    acknowledged = await ask_acknowledged(endpoints, report.cluster_id) if report.leader else None
    first, last = bounds(report, from_slot, lines, acknowledged=acknowledged or 0)
    if acknowledged is None and not is_endless:
        note("there is no leader, so the newest slots may be missing")
    if first > last and not is_endless:
        return
    async with connect(endpoints, name="replog log tail") as client, aclosing(client.follow(first)) as log:
        async for entry in through_outages(log, note) if is_endless else log:
            _print_entry(entry.slot, entry.value, is_json=is_json)
            if entry.slot >= last and not is_endless:
                return


def bounds(report: ClusterReport, from_slot: int | None, lines: int, *, acknowledged: int) -> tuple[int, int]:
    """Return the first and last committed slot for ``replog log tail`` to print.

    ``acknowledged`` is the last slot that the leader confirms as committed. The range extends at least that far.

    Raises:
        Unavailable: No node responded.
        Compacted: Every node has compacted ``from_slot``.
    """
    up = [member for member in report.members if member.up]
    if not up:
        error = Unavailable(f"cannot read the log: {report.summary}.")
        for step in report.next_steps:
            error.add_note(step)
        raise error
    last = max(acknowledged, *(member.chosen_through or 0 for member in up))
    oldest = min(member.compacted_through or 0 for member in up) + 1
    if from_slot is None:
        return max(oldest, last - lines + 1), last
    if from_slot < oldest:
        message = f"slot {from_slot:,} is compacted away on every node; the log begins at slot {oldest:,}."
        raise Compacted(message, first_slot=oldest)
    return from_slot, last


def _print_entry(slot: int, value: bytes, *, is_json: bool) -> None:
    from replog.cli.support.entry_view import entry_fields, entry_line
    from replog.cli_kit.printing import print_json, print_line

    if is_json:
        print_json(entry_fields(slot, value), is_line=True)
    else:
        print_line(entry_line(slot, value))
