"""``replog inspect`` and ``replog verify``: examine a data directory read-only, even while its node is running.

``inspect`` prints a summary. ``verify`` reads every record and exits with code 5 if one is corrupt.
"""

from pathlib import Path
from typing import Any

import attrs

from replog.cli.kit.exit_codes import ExitCode
from replog.cli.kit.options import AsJson, Range
from replog.cli.kit.printing import print_json, print_labelled, print_lines, print_text
from replog.cli.views.entry_view import entry_fields, entry_line, members_text
from replog.cli.views.progress import passes_progress
from replog.paxos.ballot import node_name
lazy from replog.storage.datadir.inspection import DirectoryReport, LogReport, SlotReport, StateReport, VerifyReport
lazy from replog.storage.datadir.inspection import inspect as inspect_directory
lazy from replog.storage.datadir.inspection import verify as check

_MIB = 2**20


def inspect(directory: Path, /, *, slots: Range | None = None, json: AsJson = False) -> None:
    """Show a data directory's identity, promised ballot, log and state positions, and newest slots.

    This command only reads, so it is safe while the node is running.

    Example: `replog inspect data --slots 100:120`

    Args:
        directory: The node's data directory.
        slots: The slots to list, from A up to but excluding B. Defaults to the newest ten.
    """
    with passes_progress() as progress:
        report = inspect_directory(directory, slots, progress)
    if json:
        print_json(_directory_fields(report))
    else:
        _print_directory(report)


def verify(directory: Path, /, *, json: AsJson = False) -> int:
    """Check every record of a data directory for corruption. Exits with code 5 if any is corrupt.

    This command only reads, so it is safe while the node is running. Each finding explains how the node will react to
    it.

    Example: `replog verify data`

    Args:
        directory: The node's data directory.
    """
    with passes_progress() as progress:
        report = check(directory, progress)
    if json:
        print_json({"is_intact": not report.findings} | _verify_fields(report))
    else:
        _print_verify(report)
    return ExitCode.DAMAGED if report.findings else ExitCode.OK


# --- inspect ---


def _directory_fields(report: DirectoryReport) -> dict[str, Any]:
    log = report.log
    state = report.state
    fields = attrs.asdict(log, recurse=False) | {"slots": [_slot_fields(slot) for slot in log.slots]}
    return {
        "directory": str(report.directory),
        "holder": report.holder,
        "cluster_id": report.identity.cluster,
        "node": node_name(report.identity.node),
        "incarnation": report.identity.incarnation,
        "log": fields,
        "state": state,
    }


def _slot_fields(slot: SlotReport) -> dict[str, Any]:
    if slot.record is None:
        return {"slot": slot.slot, "status": "damaged", "problem": slot.problem}
    return entry_fields(slot.slot, slot.record.value) | {"status": _status(slot), "ballot": slot.record.ballot}


def _print_directory(report: DirectoryReport) -> None:
    """Print a data directory's identity, its log and its state, and then the slots that the report lists."""
    identity = report.identity
    use = f"used by process {report.holder}" if report.holder else "not in use"
    founders = ", ".join(node_name(node) for node in identity.membership.members)
    lines = [
        ("directory", f"{report.directory} ({use})"),
        ("cluster", identity.cluster.hex()),
        ("node", f"{node_name(identity.node)}, founded with {founders}"),
        ("incarnation", identity.incarnation.hex()),
        *_log_lines(report.log),
        *_state_lines(report.state),
    ]
    print_labelled(lines)
    if report.log.slots:
        print_text()
        print_text(f"{'STATUS':<9} {'BALLOT':<8} {'SLOT':>11}  {'LOG TIME':<24}  {'KIND':<10}  CONTENT")
        print_lines(map(_slot_line, report.log.slots))


def _log_lines(log: LogReport) -> list[tuple[str, str]]:
    """Return the label and the text of each line about the log."""
    lines = [("promise", str(log.promise) if log.promise is not None else "damaged")]
    if log.distrust:
        lines.append(("no vote", log.distrust))
    if log.membership is not None:
        lines.append(("members", members_text(log.membership)))
    lines += [
        ("chosen", f"through slot {log.chosen_through:,}"),
        ("compacted", f"through slot {log.compacted_through:,}"),
        ("log", f"{log.slot_count:,} slots, {log.accepted_count:,} of them above the chosen ones; {_sizes(log)}"),
    ]
    if log.journal_bytes:
        ahead = f"{log.journaled_count:,}" if log.journaled_count else "no"
        lines.append(("journal", f"{ahead} writes not yet checkpointed; file of {log.journal_bytes / _MIB:,.1f} MiB"))
    return lines + [("damaged", problem) for problem in log.problems]


def _state_lines(state: StateReport | None) -> list[tuple[str, str]]:
    """Return the label and the text of each line about the state."""
    if state is None:
        return [("state", "none yet")]
    if state.is_bare:
        return [
            (
                "state",
                "none, because this node is a witness; it has processed the log through slot "
                f"{state.applied_through:,}",
            )
        ]
    return [
        ("applied", f"through slot {state.applied_through:,} on disk; the log is replayed from there"),
        ("state", f"{state.row_count:,} rows; {_sizes(state)}"),
        *([("timers", f"{state.timer_count:,} pending")] if state.timer_count else []),
    ]


def _sizes(part: LogReport | StateReport) -> str:
    live, free, file = (size / _MIB for size in (part.live_bytes, part.free_bytes, part.file_bytes))
    return f"{live:,.1f} MiB in use, {free:,.1f} MiB free, file of {file:,.1f} MiB"


def _slot_line(slot: SlotReport) -> str:
    if slot.record is None:
        return f"{'damaged':<9} {'':<8} {slot.slot:>11,}  {slot.problem}"
    return f"{_status(slot):<9} {slot.record.ballot!s:<8} {entry_line(slot.slot, slot.record.value)}"


def _status(slot: SlotReport) -> str:
    """Return the status of a slot whose record is intact."""
    return "chosen" if slot.is_chosen else "accepted"


# --- verify ---


def _verify_fields(report: VerifyReport) -> dict[str, Any]:
    return attrs.asdict(report, recurse=False) | {"directory": str(report.directory)}


def _print_verify(report: VerifyReport) -> None:
    print_text(
        f"{report.directory}: read {report.slot_count:,} slots in {report.log_bytes / _MIB:,.1f} MiB of log and "
        f"{report.state_row_count:,} rows in {report.state_bytes / _MIB:,.1f} MiB of state"
    )
    for finding in report.findings:
        print_text(("damaged", "bold red"), f"  {finding.place}: {finding.problem}")
        print_text(f"         {finding.consequence}")
    if not report.findings:
        print_text(("intact", "bold"))
