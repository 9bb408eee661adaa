"""The options and the output that ``replog history`` and ``replog bisect`` share."""

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated, Any

import attrs
import trio
from cyclopts import Parameter

from replog.apply.repairs import decode_repair
from replog.cli.inputs.backup_streams import PathOrDash, needing_space, readable_backup
from replog.cli.kit.options import DEV_ENDPOINTS, Endpoints
from replog.cli.kit.printing import json_text, print_line, print_note, warn
from replog.errors import Refused, Unavailable
from replog.wire.status import format_moment
lazy from replog.operations.backup.cluster_log import with_cluster_log
lazy from replog.operations.backup.replay_source import ReplaySource, stored_source
lazy from replog.operations.backup.write_journal import Span, Step
lazy from replog.service.tools.replay.stored_values import StoredValues
lazy from replog.storage.datadir.scratch import scratch_folder

from .row_view import changed_text

ReplayedMachine = Annotated[str, Parameter(metavar="MODULE:CLASS", help="The class that decodes the calls and rows.")]
FirstBackup = Annotated[
    PathOrDash | None,
    Parameter(
        metavar="FILE", help="The backup to begin with, or - for stdin. Not needed while the log or archive has slot 1."
    ),
]
ReplayedArchive = Annotated[
    Path | None, Parameter(metavar="FOLDER", help="A directory written by `replog archive`, to replay.")
]
LogEndpoints = Annotated[
    Endpoints,
    Parameter(
        show_default=False,
        help="Addresses of the cluster whose log is replayed, after the archive if there is one. Without `--archive`, "
        "the default is the cluster of `replog dev`.",
    ),
]


@contextmanager
def opened_source(backup: Path | None, archive: Path | None, endpoints: tuple[str, ...]) -> Iterator[ReplaySource]:
    """Yield what the options name. If the cluster cannot continue an archive, the source has that as its gap."""
    with (
        nullcontext() if backup is None else readable_backup(backup) as file,
        scratch_folder() as folder,
        needing_space(tempfile.gettempdir(), "Set TMPDIR to a directory with more space."),
    ):
        source = stored_source(file, archive)
        if archive is None or endpoints:
            try:
                source = trio.run(with_cluster_log, source, endpoints or DEV_ENDPOINTS, folder)
            except (Refused, Unavailable) as error:
                if archive is None:
                    raise
                source = attrs.evolve(source, gap=source.gap or str(error).removesuffix("."))
        warn(*source.warnings)
        yield source


def step_fields(step: Step, values: StoredValues) -> dict[str, Any]:
    """Return when a step happened and what it ran, for ``--json``."""
    command = step.command
    arguments: dict[str, Any] = {}
    match step.kind:
        case "repair":
            repair = decode_repair(command.payload)
            method = repair.name
            arguments = {"reason": repair.reason}
        case "migration":
            method = "migrate_step"
        case "activation":
            method = "activate"
        case _:
            method, arguments = values.call(command.payload, command.version, is_timer=step.kind == "timer")
    return {
        "time": datetime.fromtimestamp(command.time_ms / 1000, UTC).isoformat(timespec="milliseconds"),
        "slot": command.slot,
        "offset": command.offset,
        "kind": step.kind,
        "session": command.session,
        "version": command.version,
        "method": method,
        "arguments": arguments,
    }


def step_line(fields: dict[str, Any]) -> str:
    """Format the result of ``step_fields`` as one line."""
    match fields["kind"]:
        case "migration":
            what = f"to version {fields['version']}"
        case "activation":
            what = f"of version {fields['version']}"
        case _:
            arguments = (f"{name}={json_text(value)}" for name, value in fields["arguments"].items())
            what = f"{fields['method']}({', '.join(arguments)})"
    return f"{fields['time']}  slot {fields['slot']:,}  {fields['kind']} {what}"


def change_fields(step: Step, number: int, values: StoredValues) -> dict[str, Any]:
    """Return a row before and after a step. The flags distinguish a missing row from one that is ``null``."""
    key, before, after = step.changes[number]
    old, new = (values.row(key, data, step.command.version) for data in (before, after))
    return {"before": old, "after": new, "existed": before is not None, "exists": after is not None}


def print_change(fields: dict[str, Any]) -> None:
    """Print the result of ``change_fields``. The rows are valid JSON, which ``replog table set`` takes."""
    print_line(f"  before     {json_text(fields['before']) if fields['existed'] else 'no row'}")
    print_line(f"  after      {json_text(fields['after']) if fields['exists'] else 'no row'}")
    if changed := changed_text(fields["before"], fields["after"]):
        print_line(f"  changed    {changed}")


def beginning_text(span: Span) -> str:
    if not span.began_after:
        return "slot 1, the start of the log"
    return f"the backup, after slot {span.began_after:,} ({format_moment(span.began_ms)})"


def warn_of_missing_end(span: Span) -> None:
    """Say why slots after the verified ones are left out."""
    if span.verified_through < span.last_slot:
        print_note(
            f"warning: slots {span.verified_through + 1:,} to {span.last_slot:,} are left out, because no digest "
            "verifies them; add --endpoints to continue with the cluster's log."
        )
    if span.gap:
        print_note(f"warning: the slots after {span.last_slot:,} are left out: {span.gap}.")
