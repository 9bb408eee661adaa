"""Name the backup files in a directory, and decide which of them a retention policy keeps."""

import re
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from itertools import accumulate
from pathlib import Path
from typing import Final

import attrs

from replog.errors import ConfigError, Damaged, Refused
from replog.storage.files.atomic import replaceable
from replog.storage.files.header import PAGE_BYTES
from replog.storage.state.backup_file import BACKUP_BEGINNING, BackupFile
from replog.support.file_status import exists, is_dir, is_file, real_path

_SUFFIX: Final = ".backup"
_UNFINISHED_OR_SEGMENT: Final = (".partial", ".segment")
_PACKED: Final = (".gz", ".bz2", ".xz", ".zst", ".lz4", ".zip", ".7z", ".tar", ".tgz", ".age", ".gpg", ".enc")
_NAME: Final = re.compile(r"(\d{8}T\d{6}Z)-slot-(\d+)\.backup")
_KEEP_PART: Final = r"([0-9]{1,6})([hdwmy])"
_TIME: Final = "%Y%m%dT%H%M%SZ"
_PERIODS: Final[dict[str, Callable[[datetime], object]]] = {
    "h": lambda made: (made.date(), made.hour),
    "d": lambda made: made.date(),
    "w": lambda made: made.isocalendar()[:2],
    "m": lambda made: (made.year, made.month),
    "y": lambda made: made.year,
}


@attrs.frozen(order=True)
class StoredBackup:
    """One backup file. Backups sort by their state's position, because the clock of the machine that took one may be
    wrong.

    Attributes:
        log_time_ms: The replicated clock at the backup's last slot, or 0 if the header is unreadable.
            It is the primary sort key, because a recreated cluster counts slots from 1 again.
        slot: The state's last slot.
        made: The creation time, from the file name if that has one.
        cluster_id: The cluster's id in hex. Empty if the header is corrupt or the file has the wrong length.
        is_named: Whether the operator chose the file name. Such a backup is never pruned.
        genesis: Tells the logs of clusters with the same name and id apart. Empty if the backup does not record it.
        digest: The state's digest in hex.
        read_error: Why this user or this release cannot open the file, which may be intact. It has no cluster id then.
        is_renamed: Whether the name has another suffix than ``.backup``. No other backup gives up its segments to it.
    """

    log_time_ms: int
    slot: int
    made: datetime
    path: Path
    cluster_id: str = ""
    is_named: bool = False
    genesis: str = ""
    digest: str = ""
    read_error: str = ""
    is_renamed: bool = False


def checked(target: Path) -> Path:
    """Validate a backup destination: an existing backup, a path ending in ``.backup``, or a directory, created if
    absent.

    A missing directory is never taken for a file name, which would make each daily backup overwrite the last. Raises
    ``Refused`` or ``OSError``.
    """
    if target.suffix != _SUFFIX and not exists(target):
        target.mkdir(parents=True, exist_ok=True)
    return target if is_dir(target) else replaceable(target, BACKUP_BEGINNING)


def partial_of(target: Path) -> Path:
    """Return the temporary path of a backup while it is being written to ``target``, a file or a directory."""
    return target / f"new{_SUFFIX}.partial" if is_dir(target) else target.with_name(f"{target.name}.partial")


def place_of(target: Path, made_at_ms: int, slot: int) -> Path:
    """Return the final path of a backup. In a directory, names like ``20261218T181500Z-slot-1234567.backup`` sort by
    age.
    """
    if not is_dir(target):
        return target
    return target / f"{datetime.fromtimestamp(made_at_ms / 1000, UTC).strftime(_TIME)}-slot-{slot}{_SUFFIX}"


def list_backups(folder: Path) -> list[StoredBackup]:
    """Return the backups in ``folder``, newest first, ignoring other files. Raises ``OSError``."""
    return sorted((_read_backup(path) for path in folder.iterdir() if path.suffix == _SUFFIX), reverse=True)


def list_renamed_backups(folder: Path) -> list[StoredBackup]:
    """Return the backups that ``list_backups`` ignores for their suffix, such as ``x.bak``. Raises ``OSError``."""
    ignored = (_SUFFIX, *_UNFINISHED_OR_SEGMENT)
    others = [path for path in folder.iterdir() if path.suffix not in ignored]
    return [attrs.evolve(_read_backup(path), is_renamed=True) for path in others if _may_be_backup(path)]


def _may_be_backup(path: Path) -> bool:
    """Return whether a file begins like a backup. If this user may not read it, its name and its size decide."""
    try:
        return _begins_like_backup(path)
    except PermissionError:  # only its owner may read a backup, so a copy that root made is unreadable
        return path.suffix not in _PACKED and path.stat().st_size >= PAGE_BYTES  # a checksum or a key is smaller


def _begins_like_backup(path: Path) -> bool:
    if not is_file(path):  # opening a pipe would block
        return False
    with path.open("rb") as file:
        return file.read(len(BACKUP_BEGINNING)) == BACKUP_BEGINNING


def newest_backup(backups: Sequence[StoredBackup]) -> StoredBackup:
    """Return the first of ``list_backups``, or a damaged backup that may be newer."""
    return next((one for one in backups if not one.cluster_id and one.made >= backups[0].made), backups[0])


def _read_backup(path: Path) -> StoredBackup:
    made = _made(path.name)
    is_named = made is None
    try:
        with BackupFile(path) as backup:
            facts = backup.facts
            cluster_id = facts.cluster_id if backup.is_complete else ""
    except (Damaged, Refused, OSError) as error:
        made = made or datetime.fromtimestamp(_written_at_s(path), UTC)
        return StoredBackup(0, 0, made, path, is_named=is_named, read_error=_read_error(path, error))
    made = made or datetime.fromtimestamp(facts.made_at_ms / 1000, UTC)
    return StoredBackup(facts.log_time_ms, facts.slot, made, path, cluster_id, is_named, facts.genesis, facts.digest)


def _read_error(path: Path, error: Exception) -> str:
    """Return why a backup cannot be opened, or "" if the file is damaged or of another kind."""
    match error:
        case IsADirectoryError():
            return ""
        case OSError():
            return error.strerror or str(error)
        case Refused() if _begins_like_backup(path):
            return "this release does not support its format"
    return ""


def _written_at_s(path: Path) -> float:
    """Return the modification time of a backup without a readable header, or 0 for a file of another kind."""
    try:
        if not is_file(path):
            return 0
    except OSError:  # a link into a forbidden directory, which is listed with its error
        return path.lstat().st_mtime
    with suppress(OSError), path.open("rb") as file:
        if not BACKUP_BEGINNING.startswith(file.read(len(BACKUP_BEGINNING)).rstrip(b"\0")):
            return 0
    return path.stat().st_mtime


def _made(name: str) -> datetime | None:
    """Return the creation time in a generated backup name, or None for any other name."""
    match = _NAME.fullmatch(name)
    if match is None:
        return None
    try:
        return datetime.strptime(match[1], _TIME).replace(tzinfo=UTC)
    except ValueError:  # not a valid date
        return None


def parse_keep(text: str) -> dict[str, int]:
    """Parse a retention policy. ``7d4w12m`` keeps the newest backup of each of 7 days, 4 weeks and 12 months.

    The units ``h`` and ``y`` work too. Raises ``ConfigError`` if the text is malformed or would keep nothing.
    """
    parts = re.findall(_KEEP_PART, text)
    keep = {unit: int(count) for count, unit in parts}
    is_well_formed = re.fullmatch(f"(?:{_KEEP_PART})+", text) is not None
    has_repeated_unit = len(keep) < len(parts)
    if not is_well_formed or has_repeated_unit or not any(keep.values()):
        raise ConfigError(
            f"invalid retention policy {text!r:.100}; write it like 7d4w12m, for 7 days, 4 weeks and 12 months."
        )
    return keep


class Verifier:
    """Verifies backups, and reads each at most once."""

    def __init__(self) -> None:
        self._verdicts: dict[StoredBackup, bool] = {}
        """Whether each backup that has been read is intact."""

    def __call__(self, backup: StoredBackup) -> bool:
        """Return whether the backup is intact. Raises ``OSError``."""
        if backup not in self._verdicts:
            self._verdicts[backup] = _is_intact(backup.path)
        return self._verdicts[backup]

    def has_failed(self, backup: StoredBackup) -> bool:
        """Return whether the backup is known to be corrupt, without reading it."""
        return not self._verdicts.get(backup, True)


def surplus(
    backups: Iterable[StoredBackup], keep: dict[str, int], verifier: Verifier | None = None
) -> tuple[list[StoredBackup], list[StoredBackup]]:
    """Return the backups that the policy allows to delete, and the corrupt backups. Raises ``OSError``.

    For each log, the newest backup of each period and the newest of all are kept. Each kept backup is fully verified
    before another is deleted. Corrupt backups and those that the operator named are never deleted and do not count.
    The backups that show a fork are kept too.

    A backup without a genesis may be of any log with its cluster id, so it competes with all of them. The newest intact
    one stays, because it may be the last of its log.
    """
    is_intact = verifier or Verifier()
    gone: list[StoredBackup] = []
    backups = sorted(backups, reverse=True)
    named = {backup for backup in backups if backup.is_named}
    forks = forked_in_any_log(backups)
    backups = [backup for backup in backups if backup not in named]
    damaged = [backup for backup in backups if not backup.cluster_id]
    for (cluster_id, genesis), own in sorted(by_log(backups).items()):
        rivals = own if genesis else [backup for backup in backups if backup.cluster_id == cluster_id]
        while True:
            own, rivals = ([backup for backup in some if backup not in damaged] for some in (own, rivals))
            kept = _kept(rivals, keep) | set(own[:1]) | forks.intersection(own)
            if kept.issuperset(own) or not (bad := sorted(backup for backup in kept if not is_intact(backup))):
                break
            damaged += bad
        gone += sparing(own, kept | named)
    return gone, damaged


def sparing(gone: Iterable[StoredBackup], needed: Iterable[StoredBackup]) -> list[StoredBackup]:
    """Return ``gone`` without the backups in ``needed``, and without the targets of those that are symbolic links."""
    files = {real_path(backup.path) for backup in needed}
    return [backup for backup in gone if real_path(backup.path) not in files]


def by_log(backups: Iterable[StoredBackup]) -> dict[tuple[str, str], list[StoredBackup]]:
    """Group the readable backups by their cluster id and genesis."""
    logs: dict[tuple[str, str], list[StoredBackup]] = {}
    for backup in backups:
        if backup.cluster_id:
            logs.setdefault((backup.cluster_id, backup.genesis), []).append(backup)
    return logs


def forked(backups: Iterable[StoredBackup]) -> list[StoredBackup]:
    """Return those of one log's backups that contradict another, oldest first.

    After a disk was rolled back or cloned, a later backup can have a lower slot, or another state at the same slot.
    Each may then have the only copy of some rows. Neighbours are not enough, because a branch can have many backups.
    """
    ordered = sorted(backups)
    slots = [backup.slot for backup in ordered]
    highest_before = accumulate(slots, max)
    lowest_after = list(accumulate(reversed(slots), min))[::-1]
    states = Counter(slot for slot, _ in {(backup.slot, backup.digest) for backup in ordered})
    return [
        backup
        for backup, highest, lowest in zip(ordered, highest_before, lowest_after, strict=True)
        if highest > lowest or states[backup.slot] > 1
    ]


def forked_in_any_log(backups: Iterable[StoredBackup]) -> set[StoredBackup]:
    """Return the backups that contradict another one of their own log."""
    return {*forked(own) for own in by_log(backups).values()}


def _kept(ordered: Sequence[StoredBackup], keep: dict[str, int]) -> set[StoredBackup]:
    kept = set(ordered[:1])
    for unit, count in keep.items():
        newest: dict[object, StoredBackup] = {}
        for backup in ordered:
            newest.setdefault(_PERIODS[unit](backup.made), backup)
        kept.update(list(newest.values())[:count])
    return kept


def _is_intact(path: Path) -> bool:
    try:
        with BackupFile(path) as backup:
            backup.check()
    except Damaged, Refused:
        return False
    return True
