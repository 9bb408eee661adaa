"""Render a cluster report: a health line, a table with one row per node, and advice.

The table never wraps. On a narrow terminal, the least important columns are dropped.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Any

import attrs
lazy from rich.console import Group
lazy from rich.table import Table
lazy from rich.text import Text

from replog.cli.kit.advice import with_endpoints
from replog.cli.kit.console import shown
from replog.client.admin.cluster_report import ClusterReport, MemberReport, MembersReport, SavedReport, lag_of
from replog.client.admin.deploy_advice import is_building_indexes
from replog.client.admin.quorum_analysis import connected_peers_of
from replog.client.admin.slow_links import round_trips
from replog.client.admin.upgrade import describe_machines, upgrade_status_of
from replog.errors import Unavailable
from replog.wire.status import format_moment, format_span

STYLES = {
    "healthy": "bold green",
    "degraded": "bold yellow",
    "contradicted": "bold red",
    "no_quorum": "bold red",
    "hidden": "bold red",
    "refused": "bold red",
}
NOTHING = "-"
_GAP = 2
STATE_CHARS_MAX = 60
_ROUND_TRIPS_SHOWN = 10
_REMOVED_SHOWN = 3
"""How many of the most recently removed nodes to list. An old cluster may have many."""


@attrs.frozen
class Column:
    """A table column. On a narrow terminal, columns are dropped in ascending ``drop_order``; 0 means never."""

    heading: str
    cell: Callable[[MemberReport, ClusterReport], str]
    drop_order: int = 0
    is_number: bool = False


def leader_of(report: ClusterReport) -> MemberReport | None:
    """Return the report of the leader, or None if no leader has answered."""
    for member in report.members:
        if member.up and member.node == report.leader:
            return member
    return None


def state_text(member: MemberReport, report: ClusterReport) -> str:
    """Return a member's STATE cell: ``ok``, or a description of its problem."""
    if not member.up:
        if member.is_refusing:
            state = "refused"
        elif connected_peers_of(member, report.members):
            state = "not reached"
        else:
            state = "down"
        return f"{state}: {member.problem}" if member.problem else state
    if member.cluster_id != report.cluster_id:
        return "of another cluster"
    if member.problem:
        return member.problem
    if member.is_fetching:
        return fetching_text(member, report)
    deaf = ", ".join(gap.other(member.node) for gap in report.gaps if member.node in gap.deaf)
    return f"does not hear {deaf}" if deaf else "ok"


def brief_state(member: MemberReport, report: ClusterReport) -> str:
    """Return a member's STATE cell, truncated to ``STATE_CHARS_MAX``. The full text appears below the table."""
    text = state_text(member, report)
    return text if len(text) <= STATE_CHARS_MAX else f"{text[: STATE_CHARS_MAX - 3].rstrip()}..."


def fetching_text(member: MemberReport, report: ClusterReport) -> str:
    """Describe the progress of a member's snapshot download, using the largest state in the cluster as the total."""
    whole = max(other.live_state_bytes or other.state_bytes for other in report.members)
    return f"fetching the state: {format_bytes(member.fetched_bytes)} of about {format_bytes(whole)}"


def lag_text(member: MemberReport, report: ClusterReport) -> str:
    """Format the number of slots by which a member lags, or a dash if it is down or not a member."""
    return _number(_lag_slots(member, report))


def _lag_slots(member: MemberReport, report: ClusterReport) -> int | None:
    return lag_of(member, report.members) if member.up and member.belongs else None


def shown_fields(member: MemberReport, report: ClusterReport) -> dict[str, Any]:
    """Return a node's role, state and lag for ``--json``, as the tables show them."""
    return {
        "role": member.role,
        "state": state_text(member, report),
        "lag_slots": _lag_slots(member, report),
    }


def _number(value: int | None) -> str:
    return NOTHING if value is None else f"{value:,}"


def format_bytes(count: int | None) -> str:
    """Format a size in decimal units, such as ``412 MB``."""
    if count is None:
        return NOTHING
    size = float(count)
    for unit in ("B", "kB", "MB", "GB"):
        if size < 999.5:
            return f"{size:.0f} {unit}"
        size /= 1000
    return f"{size:.1f} TB"


def format_offset(offset_ms: int | None) -> str:
    """Format a clock offset with its sign, such as ``+3.2 h``. A positive offset means that the clock is ahead."""
    if offset_ms is None:
        return NOTHING
    return f"{'-' if offset_ms < 0 else '+'}{format_span(offset_ms)}"


def _milliseconds(value: float | None) -> str:
    return NOTHING if value is None else f"{value:.1f} ms"


COLUMNS = (
    Column("NODE", lambda member, _: member.node),
    Column("ROLE", lambda member, _: member.role or NOTHING),
    Column("ADDRESS", lambda member, _: member.address),
    Column("STATE", brief_state),
    Column("BALLOT", lambda member, _: member.ballot or NOTHING, drop_order=4),
    Column("CHOSEN", lambda member, _: _number(member.chosen_through), drop_order=5, is_number=True),
    Column("APPLIED", lambda member, _: _number(member.applied_through), is_number=True),
    Column("LAG", lag_text, is_number=True),
    Column("DISK", lambda member, _: format_bytes(member.disk_bytes), drop_order=3, is_number=True),
    Column("SYNC p99", lambda member, _: _milliseconds(member.sync_p99_ms), drop_order=6, is_number=True),
    Column("CLOCK", lambda member, _: format_offset(member.clock_offset_ms), drop_order=2, is_number=True),
    Column("VERSION", lambda member, _: member.version or NOTHING, drop_order=1),
)


def render_cluster(report: ClusterReport, *, width: int) -> Group:
    """Render the full status view for a terminal that is ``width`` columns wide."""
    lines: list[Text | Table] = [verdict_line(report), member_table(report, width=width)]
    notes = [round_trips_line(report), membership_line(report.membership), versions_line(report)]
    notes += saved_lines(report.saved)
    lines += [Text(shown(note)) for note in notes if note]
    for step in advised_steps(report):
        lines.append(Text.assemble(("next: ", "bold"), step))
    return Group(*lines)


def advised_steps(report: ClusterReport) -> list[str]:
    """Return the report's next steps, with endpoints in their commands."""
    clusters = {member.cluster_id for member in report.members if member.cluster_id}
    return [with_endpoints(step, is_ambiguous=len(clusters) > 1) for step in report.next_steps]


def round_trips_line(report: ClusterReport) -> str:
    """Format the round trips between the nodes. A large cluster shows only the longest ones."""
    trips = list(round_trips(report.members))
    label = "round trips"
    if len(trips) > _ROUND_TRIPS_SHOWN:
        label = "longest round trips"
        trips = sorted(trips, key=lambda trip: -trip.time_ms)[:_ROUND_TRIPS_SHOWN]
    pairs = ", ".join(f"{trip.first.node}-{trip.second.node} {_milliseconds(trip.time_ms)}" for trip in trips)
    return f"{label}: {pairs}" if pairs else ""


def membership_line(membership: MembersReport) -> str:
    """Format the membership version and the removed nodes. Return "" if the membership has never changed."""
    if membership.version < 2:
        return ""
    line = f"members: version {membership.version}"
    return f"{line}; {removed_text(membership)}" if membership.removed else line


def versions_line(report: ClusterReport) -> str:
    """Format the state machine's name and versions. Return "" if no member reports them."""
    status = upgrade_status_of(report)
    if status is None or not (machines := describe_machines(status)):
        return ""
    line = f"state machine: {machines}; version {status.machine_version} in force"
    if status.is_migrating:
        is_build = any(is_building_indexes(member.versions) for member in status.members if member.versions)
        work = "index build" if is_build else "migration"
        line += f", {work} paused" if status.migration_error else f", {work} running"
    return f"{line} (see `replog upgrade status`)" if status.next_steps else line


def saved_lines(saved: SavedReport) -> Iterator[str]:
    """Yield lines about the latest backup, the log archive and the cluster that this one was restored from, if any."""
    kept = []
    if saved.backup_time_ms:
        kept.append(f"backup of {format_moment(saved.backup_time_ms)}")
    if saved.archived_through:
        kept.append(f"log archived through slot {saved.archived_through:,}")
    if kept:
        yield f"saved: {', '.join(kept)}"
    if before := saved.restored_from:
        moment = format_moment(before.log_time_ms)
        yield f"restored from cluster {short_id(before.cluster_id)} as it was at slot {before.slot:,}, {moment}"


def removed_text(membership: MembersReport) -> str:
    """List the most recently removed nodes, and state whether they may be stopped.

    The text does not suggest wiping them, because ``replog rejoin`` may have reused their directories.
    """
    gone = membership.removed
    earlier = f" and {len(gone) - _REMOVED_SHOWN} before" if len(gone) > _REMOVED_SHOWN else ""
    may = "not needed any more" if membership.may_wipe_removed else "still needed, do not stop yet"
    return f"removed: {', '.join(gone[-_REMOVED_SHOWN:])}{earlier}, {may}"


def verdict_line(report: ClusterReport) -> Text:
    """Render the health line, such as ``cluster e4c1..9a  DEGRADED: 2 of 3 voters up, writes OK``."""
    words = "UNREACHABLE" if report.is_unreachable else report.verdict.replace("_", " ").upper()
    name = f"cluster {short_id(report.cluster_id)}" if report.cluster_id else "cluster unknown"
    return Text.assemble((name, "bold"), "  ", (words, STYLES[report.verdict]), f": {report.summary}")


def short_id(hexadecimal: str) -> str:
    """Abbreviate a hex id for display, such as ``e4c1..9a``."""
    return hexadecimal if len(hexadecimal) <= 8 else f"{hexadecimal[:4]}..{hexadecimal[-2:]}"


def member_table(report: ClusterReport, *, width: int, columns: Sequence[Column] = COLUMNS) -> Table:
    """Build a table with one row per node, using the columns that fit in ``width``."""
    table = Table(box=None, padding=(0, _GAP, 0, 0), pad_edge=False, header_style="bold")
    columns = _fitting(report, width, columns)
    for column in columns:
        table.add_column(column.heading, justify="right" if column.is_number else "left", no_wrap=True)
    for member in report.members:
        style = _row_style(member, report)
        table.add_row(*(Text(shown(column.cell(member, report)), style=style) for column in columns))
    return table


def _row_style(member: MemberReport, report: ClusterReport) -> str:
    if not member.belongs:
        return "dim"
    if not member.up or member.is_contradicted or member.cluster_id != report.cluster_id:
        return "red"
    if not member.is_voting or member.is_storage_full or any(member.node in gap.deaf for gap in report.gaps):
        return "yellow"
    return "bold" if member.role == "leader" else ""


def _fitting(report: ClusterReport, width: int, wanted: Sequence[Column]) -> Sequence[Column]:
    columns = list(wanted)
    order = sorted((column for column in columns if column.drop_order), key=lambda column: column.drop_order)
    while order and _table_width(columns, report) > width:
        columns.remove(order.pop(0))
    return columns


def _table_width(columns: Sequence[Column], report: ClusterReport) -> int:
    widths = [
        max(len(column.heading), *(len(column.cell(member, report)) for member in report.members), 0)
        for column in columns
    ]
    return sum(widths) + _GAP * (len(columns) - 1)


def unavailable(what: str, report: ClusterReport) -> Unavailable:
    """Return an error that says ``what`` failed, with the report's summary as its cause and its advice as notes."""
    error = Unavailable(f"{what}: {report.summary}.")
    for step in report.next_steps:
        error.add_note(step)
    return error
