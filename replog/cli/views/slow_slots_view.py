"""``replog status --slow``: list the slowest recent slots with a latency breakdown, without their contents."""

from datetime import UTC, datetime

import trio
from rich.table import Table

from replog.cli.kit.console import shown
from replog.cli.kit.exit_codes import ExitCode
from replog.cli.kit.printing import new_table, print_json, print_note, print_table, stdout_console
from replog.client.admin.status_poll import ClusterObservation, poll_cluster
from replog.wire.status import SlowSlot

from .status_table import unavailable

SHOWN = 20
_OPTIONAL = ("METHODS", "TRACE")
"""The columns that are left out if they are empty."""
_DROP_ORDER = ("BYTES", "COMMANDS", "QUEUE", "DISK", "QUORUM", "APPLY")
"""The columns to drop on a narrow terminal, in order. ``--json`` always includes them."""


def answered(observation: ClusterObservation) -> ClusterObservation:
    """Return the result of a status poll unchanged, or raise ``Unavailable`` if no node responded to it."""
    if not observation.statuses:
        raise unavailable("no node returned its status", observation.report)
    return observation


def show_slow(endpoints: tuple[str, ...], *, timeout_s: float, is_json: bool) -> ExitCode:
    """Fetch the slowest slots that each node has proposed, and print them, slowest first.

    Raises:
        Unavailable: No node responded.
    """

    async def ask() -> ClusterObservation:
        return answered(await poll_cluster(endpoints, timeout_s=timeout_s))

    found = [*status.slow for status in trio.run(ask).statuses.values()]
    slots = sorted(found, key=lambda slot: -slot.total_ms)[:SHOWN]
    if is_json:
        print_json({"slow": slots})
    elif slots:
        print_table(_table(slots, width=stdout_console().width))
    else:
        print_note("no command was applied in the last minutes.")
    return ExitCode.OK


def _table(slots: list[SlowSlot], *, width: int) -> Table:
    """Build the table of slow slots, using the columns that fit in ``width``."""
    rows = [_cells(slot) for slot in slots]
    widths = {}
    for heading in rows[0]:
        cells = [row[heading] for row in rows]
        if any(cells) or heading not in _OPTIONAL:
            widths[heading] = max(map(len, [heading, *cells]))
    for heading in _DROP_ORDER:
        gaps_width = 2 * (len(widths) - 1)
        if sum(widths.values()) + gaps_width > width:
            del widths[heading]
    table = new_table(*widths, right=set(widths) - {"TIME UTC", "DECISIVE", "METHODS", "TRACE"})
    for row in rows:
        table.add_row(*(row[heading] for heading in widths))
    return table


def _cells(slot: SlowSlot) -> dict[str, str]:
    return {
        "TIME UTC": datetime.fromtimestamp(slot.at_ms / 1000, UTC).strftime("%H:%M:%S"),
        "SLOT": f"{slot.slot:,}",
        "COMMANDS": f"{slot.commands:,}",
        "BYTES": f"{slot.bytes:,}",
        "TOOK": f"{slot.total_ms:,.1f} ms",
        "QUEUE": f"{slot.queue_ms:,.1f} ms",
        "DISK": f"{slot.log_write_ms:,.1f} ms",
        "QUORUM": f"{slot.quorum_ms:,.1f} ms",
        "APPLY": f"{slot.apply_ms:,.1f} ms",
        "DECISIVE": shown(slot.decisive),
        "METHODS": shown(", ".join(slot.methods)),
        "TRACE": shown(slot.trace),
    }
