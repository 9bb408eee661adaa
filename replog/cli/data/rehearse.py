"""``replog upgrade rehearse``: replay a backup and its archive with new code, and show the first difference."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Annotated

from cyclopts import Parameter

from replog.cli.support.backup_streams import PathOrDash, readable_backup
from replog.cli.support.machine_loader import load_machine
from replog.cli.support.progress import bytes_progress
from replog.cli_kit.exit_codes import ExitCode
from replog.cli_kit.options import AsJson, Seconds
from replog.cli_kit.printing import note, print_json, print_line
from replog.cli_kit.signals import cleaning_up_on_termination

if TYPE_CHECKING:
    from replog.backup.upgrade_rehearsal import Difference, Rehearsal

_SHOWN_BYTES_MAX = 200
_SHOWN_KEYS_MAX = 10


@cleaning_up_on_termination()
def rehearse(
    backup: PathOrDash,
    /,
    *,
    archive: Path,
    state_machine: Annotated[str, Parameter(metavar="MODULE:CLASS")],
    old_state_machine: Annotated[str, Parameter(metavar="MODULE:CLASS", show_default=False)] = "",
    old_path: Path | None = None,
    old_python: Path | None = None,
    old_timeout: Seconds = 60.0,
    json: AsJson = False,
) -> int:
    """Replay real history with new code, offline, and check that it gives the same results.

    The results are compared with the digests in the archive. If the old code is given too, the first command whose
    reply or writes differ is shown with both values. Exits with code 1 on a difference. The replay needs space for a
    copy of the state in the temporary directory (TMPDIR), or for two copies with the old code.

    Example: `replog upgrade rehearse latest.backup --archive wal --state-machine app:Accounts --old-path ../previous`

    Args:
        backup: A file written by `replog backup create`, or - for stdin.
        archive: A directory written by `replog archive`, which continues after the backup.
        state_machine: The new code.
        old_state_machine: The code that the cluster ran. With `--old-path` or `--old-python`, it defaults to the same
            name as the new code.
        old_path: The directory to import the old code from, such as a checkout of the deployed commit.
        old_python: The Python that runs the old code. The same release of replog must be installed for it.
        old_timeout: Kill the old code if it makes no progress for this many seconds.
    """
    from replog.backup import upgrade_rehearsal

    machine, old = load_machine(state_machine), None
    if old_state_machine or old_path or old_python:
        old = upgrade_rehearsal.OldCode(
            state_machine=old_state_machine or state_machine, path=old_path, python=old_python, timeout_s=old_timeout
        )
    with readable_backup(backup) as file, bytes_progress("replaying") as progress:
        result = upgrade_rehearsal.rehearse(file, archive, machine, old, progress)
    if json:
        print_json(result)
    else:
        _print(result, has_old_code=old is not None)
    return ExitCode.OK if result.difference is None else ExitCode.BUG


def _print(result: Rehearsal, *, has_old_code: bool) -> None:
    difference = result.difference
    print_line(f"replayed     slots {result.first_slot:,} to {result.last_slot:,}, commands: {result.commands:,}")
    if difference is None:
        other = "the old code" if has_old_code else "the cluster"
        print_line(f"SAME: the new code gives the same results as {other} up to slot {result.compared_through:,}")
        if result.compared_through < result.last_slot:
            note("the archive has no later digest; add --old-path or --old-state-machine to compare the rest.")
    elif not has_old_code:
        where = f"slots {difference.first_slot:,} to {difference.slot:,}"
        print_line(f"DIFFERENT: the new code gives other results than the cluster did, somewhere in {where}")
        note(("next:", "bold"), "  add --old-path or --old-state-machine to see the command and both values")
    elif difference.payload is None:
        print_line(f"DIFFERENT: slot {difference.slot:,} has other effects, although no reply or key differs")
    else:
        _print_command(difference, difference.payload)


def _print_command(difference: Difference, payload: bytes) -> None:
    if difference.is_migration_step:
        print_line(f"DIFFERENT: the migration step in slot {difference.slot:,}")
    else:
        print_line(f"DIFFERENT: the command in slot {difference.slot:,} at offset {difference.offset}")
    print_line(f"{'cursor' if difference.is_migration_step else 'command':13}{_shown(payload)}")
    old, new = _pair(difference.old_reply, difference.new_reply)
    print_line(f"old {'error' if difference.has_old_failed else 'reply'}    {old}")
    print_line(f"new {'error' if difference.has_new_failed else 'reply'}    {new}")
    for change in difference.keys[:_SHOWN_KEYS_MAX]:
        old, new = _pair(change.old, change.new, absent="deleted")
        print_line(f"key          {_shown(change.key)}")
        print_line(f"  old        {old if change.is_written_by_old else 'not written'}")
        print_line(f"  new        {new if change.is_written_by_new else 'not written'}")
    if len(difference.keys) > _SHOWN_KEYS_MAX:
        note(f"{len(difference.keys):,} keys differ; --json lists them all.")
    if not difference.keys and difference.old_reply == difference.new_reply:
        note("the command writes the same keys in another order, which replicas also count as a difference.")


def _pair(old: bytes | None, new: bytes | None, absent: str = "None") -> tuple[str, str]:
    """Format the old and the new code's value. Long ones are shown from just before their first differing byte."""
    start = 0
    if old and new and max(len(old), len(new)) > _SHOWN_BYTES_MAX:
        pairs = enumerate(zip(old, new, strict=False))
        same = next((index for index, (one, other) in pairs if one != other), min(len(old), len(new)))
        start = max(0, same - _SHOWN_BYTES_MAX // 4)
    return absent if old is None else _shown(old, start), absent if new is None else _shown(new, start)


def _shown(value: bytes, start: int = 0) -> str:
    part = value[start : start + _SHOWN_BYTES_MAX]
    return repr(part) if part == value else f"{part!r} (from byte {start:,} of {len(value):,})"
