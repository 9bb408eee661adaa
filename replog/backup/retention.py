"""Backups in a folder: how they are called, and which of them are kept."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Sequence
from datetime import UTC, datetime
from functools import cache
from pathlib import Path
from typing import Final

import attrs

from replog.errors import ConfigError, Damaged, Refused
from replog.storage.files.atomic import replaceable
from replog.storage.state.backup_file import BACKUP_BEGINNING, BackupFacts, BackupFile

_SUFFIX: Final = ".backup"
_NAME: Final = re.compile(r"(\d{8}T\d{6}Z)-slot-(\d+)\.backup")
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
    """One backup in a folder. The newest of a cluster is the one whose state goes furthest: the machine that made one
    may have had another date.

    Parameters
    ----------
    log_time_ms, slot: where its state stands, or when it was made if that can't be read. A cluster that was begun anew
        under the same name counts slots from 1 again, so they don't tell it alone.
    made: by its name.
    cluster_id: in hex; empty: its first page is damaged, or it has not the length that this page says.
    is_named: somebody has given it a name, and may want it for another reason than its age.
    """

    log_time_ms: int
    slot: int
    made: datetime
    path: Path
    cluster_id: str = ""
    is_named: bool = False


def checked(target: Path) -> Path:
    """Where a backup may come to: a file that is an older one, or is called like one; else a folder, made if absent.

    So nothing takes the place of the backup of the day before in a folder that somebody forgot to make. Raises
    ``Refused`` and ``OSError``.
    """
    if target.suffix != _SUFFIX and not target.exists():
        target.mkdir(parents=True, exist_ok=True)
    return target if target.is_dir() else replaceable(target, BACKUP_BEGINNING)


def partial_of(target: Path) -> Path:
    """What a backup that is to come to ``target``, a file or a folder, is called while it is written."""
    return target / f"new{_SUFFIX}.partial" if target.is_dir() else target.with_name(f"{target.name}.partial")


def place_of(target: Path, made_at_ms: int, slot: int) -> Path:
    """Where it is when it is whole. In a folder it is called like ``20261218T181500Z-slot-1234567.backup``: names in
    their order are backups in theirs."""
    if not target.is_dir():
        return target
    return target / f"{datetime.fromtimestamp(made_at_ms / 1000, UTC).strftime(_TIME)}-slot-{slot}{_SUFFIX}"


def shelved(folder: Path) -> list[StoredBackup]:
    """The backups in ``folder``, the newest first; other files are nobody's business. Raises ``OSError``."""
    return sorted((_shelved(path) for path in folder.iterdir() if path.suffix == _SUFFIX), reverse=True)


def _shelved(path: Path) -> StoredBackup:
    made, facts = _made(path.name), _facts_of(path)
    is_named = made is None
    made = made or datetime.fromtimestamp(facts.made_at_ms // 1000 if facts else 0, UTC)
    if facts is None:
        return StoredBackup(int(made.timestamp() * 1000), 0, made, path, is_named=is_named)
    return StoredBackup(facts.log_time_ms, facts.slot, made, path, facts.cluster_id, is_named)


def _made(name: str) -> datetime | None:
    """When, if it is called like a backup."""
    match = _NAME.fullmatch(name)
    try:
        return match and datetime.strptime(match[1], _TIME).replace(tzinfo=UTC)
    except ValueError:  # there is no such day
        return None


def _facts_of(path: Path) -> BackupFacts | None:
    """None: it is damaged, or no backup."""
    try:
        with BackupFile(path) as backup:
            return backup.facts if backup.is_complete else None
    except (Damaged, Refused, IsADirectoryError):
        return None


def parse_keep(text: str) -> dict[str, int]:
    """Read ``7d4w12m``: of so many days, weeks and months the newest backup each; ``h`` and ``y`` as well.

    Raises ``ConfigError`` if it is none, or would keep nothing.
    """
    parts = re.findall(r"([0-9]{1,6})([hdwmy])", text)
    keep = {unit: int(count) for count, unit in parts}
    if "".join(count + unit for count, unit in parts) != text or len(keep) < len(parts) or not any(keep.values()):
        raise ConfigError(
            f"{text!r:.100} does not say what to keep; write it like 7d4w12m: 7 days, 4 weeks, 12 months."
        )
    return keep


def surplus(backups: Iterable[StoredBackup], keep: dict[str, int]) -> tuple[list[StoredBackup], list[StoredBackup]]:
    """Those that may go, and those that are damaged: these count for nothing, and stay. So do those with a name.

    Of each period that has any the newest one stays, and the newest of all does in any case; of each cluster. What
    would stay is read as a whole, once, before another one goes for it. Raises ``OSError``.
    """
    is_whole = cache(_is_whole)
    gone: list[StoredBackup] = []
    backups = [backup for backup in backups if not backup.is_named]
    damaged = [backup for backup in backups if not backup.cluster_id]
    for cluster_id in sorted({backup.cluster_id for backup in backups} - {""}):
        own = sorted((backup for backup in backups if backup.cluster_id == cluster_id), reverse=True)
        kept = _kept(own, keep)
        while bad := {backup for backup in kept if len(kept) < len(own) and not is_whole(backup.path)}:
            damaged += sorted(bad)
            own = [backup for backup in own if backup not in bad]
            kept = _kept(own, keep)
        gone += [backup for backup in own if backup not in kept]
    return gone, damaged


def _kept(ordered: Sequence[StoredBackup], keep: dict[str, int]) -> set[StoredBackup]:
    kept = set(ordered[:1])
    for unit, count in keep.items():
        newest: dict[object, StoredBackup] = {}
        for backup in ordered:
            newest.setdefault(_PERIODS[unit](backup.made), backup)
        kept.update(list(newest.values())[:count])
    return kept


def _is_whole(path: Path) -> bool:
    try:
        with BackupFile(path) as backup:
            backup.check()
    except (Damaged, Refused):
        return False
    return True
