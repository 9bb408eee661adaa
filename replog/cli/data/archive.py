"""``replog archive``: write a cluster's log down as it grows, so that a backup leads to any later moment."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

from cyclopts import Parameter

from replog.cli_kit.exit_codes import ExitCode
from replog.cli_kit.options import DEV_ENDPOINTS, AsJson, Endpoints, Seconds
from replog.cli_kit.printing import done, note, print_json, print_line, print_text
from replog.cli_kit.signals import stopped_by_signals
from replog.errors import Damaged, Refused
from replog.wire.status import format_moment

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from replog.backup.archiver import Segment


def archive(
    folder: Path,
    /,
    *,
    endpoints: Endpoints = DEV_ENDPOINTS,
    command: Annotated[str, Parameter(metavar="WORDS")] = "",
    every: Seconds = 60.0,
    begin_anew: Annotated[bool, Parameter(negative=(), show_default=False)] = False,
    check: Annotated[bool, Parameter(negative=(), show_default=False)] = False,
    json: AsJson = False,
) -> int:
    """Write the log of a running cluster to a folder until Ctrl-C or SIGTERM, from where the folder ends.

    `replog restore --archive` goes on behind a backup with it. Run it as a service; it ends when something is wrong.

    Parameters
    ----------
    folder
        Made if absent; one for each cluster.
    command
        Run with each segment's path behind it, or in the place of {}; older ones are then deleted here.
    every
        A segment is closed when it is this old: so much may be lost with the cluster. One of 32 MiB is closed at once.
    begin_anew
        Go on although something is missing behind the folder's end; take a backup then.
    check
        Read every segment that is there, and end: with 5 if the archive is damaged.
    """
    import trio

    from replog.backup.archiver import ArchiveOptions, Archiver

    if check:
        return _check(folder, is_json=json)

    options = ArchiveOptions(command=command, segment_s=every, begins_anew=begin_anew)
    trio.run(_until_told, Archiver(endpoints, folder, options, partial(_tell, is_json=json), note).run)
    return ExitCode.OK


def _tell(segment: Segment, *, is_json: bool) -> None:
    """That nobody hears it ends no archive."""
    with done("the log is written down"):
        if is_json:
            print_json(_fields(segment), is_line=True)
        else:
            print_line(_line(segment))


async def _until_told(work: Callable[[], Awaitable[None]]) -> None:
    """A signal lets it finish what it has."""
    with stopped_by_signals():
        await work()


def _check(folder: Path, *, is_json: bool) -> int:
    from replog.backup.archiver import chains, check_segment

    problem = ""
    found: list[Segment] = []
    try:
        for chain in chains(folder):
            for segment in chain:
                check_segment(segment)
                found.append(segment)
    except Damaged as error:
        problem = str(error)
    if not (found or problem):
        raise Refused(f"{folder} has no segments that `replog archive` put there: name the folder of an archive.")
    if is_json:
        print_json({"is_intact": not problem, "problem": problem, "segments": [_fields(segment) for segment in found]})
    else:
        for segment in found:
            print_line(_line(segment))
        print_text(("damaged", "bold red"), f"  {problem}") if problem else print_text(("intact", "bold"))
    return ExitCode.DAMAGED if problem else ExitCode.OK


def _fields(segment: Segment) -> dict[str, Any]:
    import msgspec

    return {"path": str(segment.path)} | msgspec.structs.asdict(segment.facts)


def _line(segment: Segment) -> str:
    facts = segment.facts
    begins = "" if facts.previous else "  (a chain begins)"
    return f"slots {facts.first_slot:,} to {facts.last_slot:,}, {format_moment(facts.time_ms)}{begins}"
