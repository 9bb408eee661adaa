"""Which backups a retention policy keeps."""

import os
import random
import shutil
from datetime import UTC, datetime, timedelta
from pathlib import Path

import attrs
import pytest

from replog.errors import ConfigError
from replog.operations.backup import retention
from replog.operations.backup.retention import StoredBackup, list_backups, parse_keep, partial_of, place_of, surplus

from .sample_backups import sample_history, save

NOON = datetime(2026, 12, 18, 12, tzinfo=UTC)


@pytest.fixture
def always_intact(monkeypatch: pytest.MonkeyPatch) -> None:
    """Treat every backup as intact, for tests that have only names and no files."""
    monkeypatch.setattr(retention, "_is_intact", lambda _path: True)


def every(hours: int, count: int, cluster_id: str = "c") -> list[StoredBackup]:
    times = [NOON - timedelta(hours=hours * number) for number in range(count)]
    return [at(made, made, f"{cluster_id}{made:%m%dT%H}", cluster_id) for made in times]


def at(log_time: datetime, made: datetime, name: str, cluster_id: str = "c", slot: int = 9) -> StoredBackup:
    return StoredBackup(int(log_time.timestamp() * 1000), slot, made, Path(name), cluster_id)


@pytest.mark.slow
@pytest.mark.usefixtures("always_intact")
def test_the_newest_backup_of_each_period_is_kept() -> None:
    """``7d4w12m`` keeps the newest backup of each of 7 days, 4 weeks and 12 months. One may count for several."""
    backups = every(12, 730)
    gone, _ = surplus(backups, parse_keep("7d4w12m"))
    kept = [backup.made for backup in backups if backup not in gone]
    assert kept[:7] == [NOON - timedelta(days=days) for days in range(7)]
    assert {(made.year, made.month) for made in kept} == {(2026, month) for month in range(1, 13)}
    assert len(kept) <= 7 + 4 + 12


def test_the_only_backup_is_never_deleted() -> None:
    """A policy never deletes the only backup."""
    (only,) = every(1, 1)
    assert surplus([only], parse_keep("1y")) == ([], [])


@pytest.mark.usefixtures("always_intact")
def test_retention_applies_to_each_cluster_separately() -> None:
    """If two clusters share a directory, the policy applies to each cluster separately."""
    gone, _ = surplus([*every(1, 3, "a"), *every(2, 3, "b")], parse_keep("1d"))
    assert [backup.path.name for backup in gone] == ["a1218T11", "a1218T10", "b1218T10", "b1218T08"]


@pytest.mark.usefixtures("always_intact")
def test_a_backup_from_a_fast_clock_displaces_no_newer_backup() -> None:
    """Backups are ordered by log time, so one from a machine with a fast clock displaces no newer backup.

    The backup of a recreated cluster is kept although its slot is lower.
    """
    ahead = at(NOON - timedelta(days=2), NOON + timedelta(days=1800), "ahead")
    backups = [ahead, *every(24, 2)]
    assert surplus(backups, parse_keep("1d"))[0] == [backups[2], ahead]
    begun_anew = at(NOON + timedelta(days=1), NOON + timedelta(days=1), "anew", slot=1)
    assert begun_anew not in surplus([begun_anew, *backups], parse_keep("1d"))[0]


def test_a_damaged_backup_displaces_no_intact_one(tmp_path: Path) -> None:
    """A truncated, empty or corrupt backup does not count as kept, so it displaces no intact one."""
    life = sample_history(tmp_path / "state", 200)
    paths = [place_of(tmp_path, int((NOON - timedelta(hours=hours)).timestamp() * 1000), 9) for hours in range(5)]
    for path in paths:
        save(life, path)
    life.store.close()
    whole = paths[0].read_bytes()
    paths[0].write_bytes(whole[:-100] + b"x" + whole[-99:])
    paths[1].write_bytes(b"")
    paths[2].write_bytes(whole[:-1])
    (tmp_path / "99999999T999999Z-slot-1.backup").touch()
    gone, damaged = surplus(list_backups(tmp_path), parse_keep("1d"))
    assert [backup.path for backup in gone] == [paths[4]]
    assert {backup.path for backup in damaged} == set(paths[:3])


def test_a_good_backup_is_read_once_however_many_are_damaged(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Retention reads each backup at most once, because a backup may be 100 GB behind a slow link."""
    life = sample_history(tmp_path / "state")
    paths = [place_of(tmp_path, int((NOON - timedelta(days=days)).timestamp() * 1000), 9) for days in range(5)]
    for path in paths:
        save(life, path)
    life.store.close()
    read: list[Path] = []

    def is_whole(path: Path) -> bool:
        read.append(path)
        return path not in paths[1:4]

    monkeypatch.setattr(retention, "_is_intact", is_whole)
    surplus(list_backups(tmp_path), parse_keep("2d"))
    assert sorted(read) == sorted(set(read))


@pytest.mark.parametrize("text", ["", "7", "d7", "7d7d", "0d", "7x", "-1d", "7d 4w", "\u0661d"])
def test_a_malformed_policy_or_zero_count_is_refused(text: str) -> None:
    """A malformed policy or a zero count is refused, so that a typo cannot delete every backup."""
    with pytest.raises(ConfigError, match="7d4w12m"):
        parse_keep(text)


def test_a_missing_destination_is_created_as_a_directory(tmp_path: Path) -> None:
    """A missing destination is created as a directory unless its name ends in ``.backup``.

    Otherwise each backup would overwrite the previous one under the directory's name.
    """
    assert retention.checked(tmp_path / "daily" / "shop").is_dir()
    assert not retention.checked(tmp_path / "one.backup").exists()


def test_a_backup_with_a_custom_name_is_listed_but_never_pruned(tmp_path: Path) -> None:
    """A backup with a custom name is listed but never pruned."""
    life = sample_history(tmp_path / "state", 10)
    save(life, named := tmp_path / "before-the-move.backup")
    for days in range(3):
        save(life, place_of(tmp_path, int((NOON - timedelta(days=days)).timestamp() * 1000), 9))
    life.store.close()
    found = list_backups(tmp_path)
    assert named in [backup.path for backup in found]
    gone, damaged = surplus(found, parse_keep("1d"))
    assert (len(gone), named in [backup.path for backup in gone], damaged) == (2, False, [])
    (tmp_path / "keep.backup").symlink_to(gone[0].path)
    assert surplus(list_backups(tmp_path), parse_keep("1d"))[0] == gone[1:]


def test_backups_are_listed_newest_first_by_file_name(tmp_path: Path) -> None:
    """Backups are listed newest first by their file names, and other files are ignored."""
    (tmp_path / "notes.txt").touch()
    partial_of(tmp_path).touch()
    for days in (1, 2, 0):
        place_of(tmp_path, int((NOON - timedelta(days=days)).timestamp() * 1000), 9 - days).touch()
    assert [backup.made for backup in list_backups(tmp_path)] == [NOON - timedelta(days=days) for days in range(3)]


@pytest.mark.usefixtures("always_intact")
def test_backups_without_a_genesis_expire_with_their_cluster_except_the_newest() -> None:
    backups = [attrs.evolve(one, genesis="g" * (age < 3)) for age, one in enumerate(every(24, 6))]
    assert surplus(backups, parse_keep("3d"))[0] == backups[4:]


@pytest.mark.slow
def test_pruning_generated_folders_keeps_the_newest_intact_backup_of_each_log(quick_path: Path) -> None:
    samples = {}
    for log in range(3):
        life = sample_history(quick_path / f"state{log}", began_later_ms=log * 10**6)
        for position in range(4):
            life.slot(life.commands(4 + position, b"a"))
            save(life, samples.setdefault((log, position), quick_path / f"{log}-{position}.backup"))
        life.store.close()
    for seed in range(40):
        draw, folder, intact = random.Random(seed), quick_path / str(seed), {}
        folder.mkdir()
        for hours in draw.sample(range(70), 10):
            sample, path = draw.choice(list(samples)), place_of(folder, hours * 3_600_000, 9)
            shutil.copy(samples[sample], path)
            match draw.randrange(7):
                case 0:
                    os.truncate(path, draw.randrange(path.stat().st_size))
                case 1:
                    path.write_bytes(path.read_bytes()[:-4] + b"flip")
                case 2:
                    path.unlink()
                    path.symlink_to(draw.choice([folder / "gone", *intact]))
                case _:
                    intact[path] = sample
        for backup in surplus(list_backups(folder), parse_keep("1d"))[0]:
            backup.path.unlink()
        kept = sorted(sample for path, sample in intact.items() if path.exists())
        assert kept == list(dict(sorted(intact.values())).items()), seed


@pytest.mark.usefixtures("always_intact")
@pytest.mark.parametrize(
    ("slots", "kept"),
    [
        ([10, 50, 20, 60, 70], [50, 20, 70]),
        ([10, 100, 20, 30, 110, 120], [100, 20, 30, 120]),
        ([10, 10, 20], [20]),
    ],
    ids=["a rollback", "a clone with two backups", "an idle cluster"],
)
def test_backups_stay_if_a_later_one_has_a_lower_slot(slots: list[int], kept: list[int]) -> None:
    backups = [attrs.evolve(one, slot=slot) for one, slot in zip(every(1, len(slots))[::-1], slots, strict=True)]
    for _ in range(2):
        gone, _ = surplus(backups, parse_keep("1d"))
        backups = [one for one in backups if one not in gone]
        assert [one.slot for one in backups] == kept


@pytest.mark.usefixtures("always_intact")
def test_a_named_backup_or_another_state_at_the_same_slot_shows_a_fork() -> None:
    new, middle, old = every(1, 3)
    new = attrs.evolve(new, slot=20)
    assert surplus([new, attrs.evolve(middle, slot=5, is_named=True), old], parse_keep("1d"))[0] == []
    assert surplus([new, attrs.evolve(middle, digest="other"), old], parse_keep("1d"))[0] == []
