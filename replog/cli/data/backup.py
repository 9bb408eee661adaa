"""``replog backup``: take a cluster's state out of it, and look after what was taken."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

from cyclopts import Parameter

from replog.cli.support.cluster_view import format_bytes
from replog.cli.support.machine_loader import machine_maker
from replog.cli.support.progress import bytes_progress
from replog.cli_kit.exit_codes import ExitCode
from replog.cli_kit.options import DEV_ENDPOINTS, AsJson, Endpoints
from replog.cli_kit.printing import done, note, print_json, print_text
from replog.errors import Damaged, Refused
from replog.wire.status import format_moment

if TYPE_CHECKING:
    from replog.backup import BackupFacts
    from replog.backup.retention import StoredBackup


def create(
    target: Path,
    /,
    *,
    endpoints: Endpoints = DEV_ENDPOINTS,
    node: Annotated[str, Parameter(metavar="NODE")] = "",
    directory: Annotated[Path | None, Parameter(metavar="DIR")] = None,
    unchecked: Annotated[bool, Parameter(negative=(), show_default=False)] = False,
    json: AsJson = False,
) -> None:
    """Save the state of a running cluster to a file, with all that was acknowledged before.

    Commands go on meanwhile. The file appears when it is whole, and when a quorum was seen to have the same state.
    Given again after an interruption it begins anew; nothing half is left.

    Parameters
    ----------
    target
        A folder, in which each backup gets a name of its own; made if absent. One like name.backup is a file.
    node
        From whom to take it; a learner or a follower if left out.
    directory
        Data directory of a running node of this machine: read there, which takes half the work, and none of the node's.
    unchecked
        Keep it though no quorum can be asked any more.
    """
    import trio

    from replog.backup.create import take_backup

    async def take() -> tuple[Path, BackupFacts]:
        with bytes_progress("reading the state") as progress:
            return await take_backup(
                endpoints, target, node=node, directory=directory, is_compared=not unchecked, progress=progress
            )

    path, facts = trio.run(take)
    with done("the backup was taken"):
        _print(path, facts, is_json=json)


def inspect(path: Path, /, *, json: AsJson = False) -> int:
    """Print what a backup is, or every backup of a folder; `verify` says whether they are whole.

    Parameters
    ----------
    path
        A backup, or the folder of some.
    """
    from replog.backup import BackupFile

    if not path.is_dir():
        with BackupFile(path) as backup:
            _print(path, backup.facts, is_json=json)
        return ExitCode.OK
    found, damaged = [], []
    for one in (backup.path for backup in _in_folder(path)):
        try:
            with BackupFile(one) as backup:
                found.append((one, backup.facts))
        except (Damaged, Refused):  # the others are there all the same
            damaged.append(one.name)
    if json:
        print_json({"backups": [_fields(one, facts) for one, facts in found], "damaged": damaged})
    else:
        for one, facts in found:
            print_text(f"{one.name:<50} {format_moment(facts.log_time_ms)}  {format_bytes(facts.stream_bytes):>8}")
        for name in damaged:
            print_text(f"{name:<50} ", ("damaged", "bold red"))
    return ExitCode.DAMAGED if damaged else ExitCode.OK


def verify(
    path: Path,
    /,
    *,
    state_machine: Annotated[str, Parameter(metavar="MODULE:CLASS")] = "",
    json: AsJson = False,
) -> int:
    """Restore a backup, or the newest of a folder, into a folder that is thrown away; ends with 5 if it is damaged.

    It needs as much room as the state where temporary files are (TMPDIR).

    Parameters
    ----------
    path
        A backup, or the folder of some.
    state_machine
        Ask this state machine as well whether anything is as it must never be.
    """
    from replog.backup.restore import check_backup

    if path.is_dir():
        path = _in_folder(path)[0].path
    try:
        with bytes_progress("restoring") as progress:
            facts, violations = check_backup(path, make_machine=machine_maker(state_machine), progress=progress)
    except Damaged as error:
        if json:
            print_json({"path": str(path), "is_intact": False, "problem": str(error)})
        else:
            print_text(("damaged", "bold red"), f"  {error}")
        return ExitCode.DAMAGED
    if json:
        print_json(_fields(path, facts) | {"is_intact": True, "violations": violations})
    else:
        print_text(f"{path}: slot {facts.slot:,}, {format_moment(facts.log_time_ms)}")
        for violation in violations:
            print_text(("violated", "bold red"), f"  {violation}")
        print_text(("intact", "bold"))
    return ExitCode.BUG if violations else ExitCode.OK


def install(path: Path, directory: Path, /, *, json: AsJson = False) -> None:
    """Give a stopped node the state of a backup, in the place of its own.

    For a node whose state must not be made from the log again: because commands in there come out differently now.
    Its log stays as it is. Given again after an interruption it begins anew.

    Parameters
    ----------
    path
        A backup of the node's own cluster; a new one, so that little of the log is run again.
    directory
        The node's data directory.
    """
    from replog.backup.install import install_backup

    with bytes_progress("bringing the state in") as progress:
        facts = install_backup(path, directory, progress=progress)
    with done("the node has the state"):
        _print(path, facts, is_json=json)


def prune(
    folder: Path,
    /,
    *,
    keep: Annotated[str, Parameter(metavar="7d4w12m")],
    dry_run: Annotated[bool, Parameter(negative=(), show_default=False)] = False,
    json: AsJson = False,
) -> int:
    """Delete the backups of a folder that nobody needs any more; of each cluster the newest good one always stays.

    What stays is read before anything goes for it. Damaged ones are named and left alone; then it ends with 5.

    Parameters
    ----------
    folder
        Where `backup create` put them; other files are left alone.
    keep
        Of how many hours, days, weeks, months or years the newest one each stays, like 7d4w12m.
    dry_run
        Only say which would go.
    """
    from replog.backup.retention import parse_keep, surplus

    kept = parse_keep(keep)
    backups = _in_folder(folder)
    gone, damaged = surplus(backups, kept)
    if not dry_run:
        for backup in reversed(gone):
            backup.path.unlink()
    with done():
        if json:
            names = [backup.path.name for backup in gone]
            bad = [backup.path.name for backup in damaged]
            print_json({"deleted": names, "damaged": bad, "kept": len(backups) - len(gone), "is_dry_run": dry_run})
        else:
            for backup in gone:
                print_text(f"{'would delete' if dry_run else 'deleted'}  {backup.path.name}")
            for backup in damaged:
                print_text(("damaged", "bold red"), f"  {backup.path.name}")
            print_text(f"{len(backups) - len(gone)} of {len(backups)} backups stay")
    return ExitCode.DAMAGED if damaged else ExitCode.OK


def _in_folder(folder: Path) -> list[StoredBackup]:
    """The newest first. Raises ``Refused`` if there is none."""
    from replog.backup.retention import shelved

    found = shelved(folder)
    if not found:
        raise Refused(f"{folder} has no backups that `replog backup create` put there; name one itself.")
    return found


def _fields(path: Path, facts: BackupFacts) -> dict[str, Any]:
    import msgspec

    return {"path": str(path)} | msgspec.structs.asdict(facts)


def _print(path: Path, facts: BackupFacts, *, is_json: bool) -> None:
    if is_json:
        print_json(_fields(path, facts))
        return
    lines = [
        ("backup", f"{path}, {format_bytes(facts.stream_bytes)}"),
        ("cluster", facts.cluster_id),
        ("stands at", f"slot {facts.slot:,}, log time {format_moment(facts.log_time_ms)}"),
        ("made", f"{format_moment(facts.made_at_ms)} from {facts.node}, release {facts.release}"),
        ("members", ", ".join(f"{name} at {address or '?'}" for name, address in facts.members.items())),
        ("digest", facts.digest + (", that of a quorum" if facts.is_compared else ", not compared with anybody's")),
    ]
    for name, text in lines:
        print_text(f"{name:<12} {text}")
    if not facts.is_compared:
        note("nobody has seen that a quorum has the same state.")
