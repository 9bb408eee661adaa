"""``replog backup`` and ``replog restore`` on existing backup files."""

import errno
import os
import shlex
from pathlib import Path

import pytest

from replog.errors import Damaged
from replog.operations.backup import BackupFile
from replog.operations.backup.retention import place_of
from replog.storage.datadir.layout import read_identity
from tests.system.faults.directories import quick_path
from tests.unit.backup.sample_backups import MADE_AT_MS, sample_history, save
from tests.unit.backup.test_install import logged
from tests.unit.cli.conftest import Replog

__all__ = ["quick_path"]

DAY_MS = 86_400_000


@pytest.fixture
def backup(quick_path: Path) -> Path:
    path = quick_path / "one.backup"
    life = sample_history(quick_path / "state")
    save(life, path)
    life.store.close()
    return path


def test_inspect_describes_a_backup_as_text_or_json(replog: Replog, backup: Path) -> None:
    """``backup inspect`` describes a backup as text or JSON. A path that is not a backup is refused."""
    done = replog("backup", "inspect", backup)
    assert done.code == 0
    assert "slot 4, log time 2023-11-14 22:13:23 UTC" in done.out
    fields = replog("backup", "inspect", backup, "--json").fields
    assert (fields["slot"], fields["node"], fields["is_compared"]) == (4, "n2", True)
    done = replog("backup", "inspect", __file__)
    assert (done.code, "is not a replog backup" in done.err) == (4, True)
    done = replog("restore", backup.parent, backup.parent / "new")
    assert (done.code, f"error: {backup.parent}: Is a directory" in done.err) == (2, True)


def test_verify_accepts_an_intact_backup_and_locates_corruption(replog: Replog, backup: Path) -> None:
    """``backup verify`` accepts an intact backup, and reports the byte offset of corruption with exit code 5."""
    done = replog("backup", "verify", backup, "--state-machine", "tests.unit.node.machines:Ledger")
    assert (done.code, done.out.splitlines()[-1]) == (0, "intact")
    data = bytearray(backup.read_bytes())
    data[-40] ^= 4
    backup.write_bytes(data)
    done = replog("backup", "verify", backup)
    assert (done.code, "from byte" in done.out) == (5, True)
    fields = replog("backup", "verify", backup, "--json").fields
    assert not fields["is_intact"]
    assert str(backup) in fields["problem"]


@pytest.mark.parametrize(
    ("error", "reason"),
    [(OSError(errno.EIO, "Input/output error"), "Input/output error"), (Damaged("wrong checksum"), "damaged")],
)
def test_verify_does_not_take_a_briefly_unreadable_backup_for_the_newest(
    replog: Replog, backup: Path, quick_path: Path, monkeypatch: pytest.MonkeyPatch, error: Exception, reason: str
) -> None:
    """Both backups are from the same second, so only their headers tell which is newer."""
    (shelf := quick_path / "shelf").mkdir()
    older, newer = (place_of(shelf, MADE_AT_MS, slot) for slot in (3, 4))
    for path in (older, newer):
        path.write_bytes(backup.read_bytes())

    def open_backup(path: Path) -> BackupFile:
        if path == older:
            raise error
        return BackupFile(path)

    monkeypatch.setattr("replog.operations.backup.retention.BackupFile", open_backup)
    done = replog("backup", "verify", shelf)
    assert (done.code, reason in done.err) == (4, True)


@pytest.mark.slow
def test_prune_keeps_the_requested_backups(replog: Replog, backup: Path, quick_path: Path) -> None:
    """``backup prune`` keeps the requested backups, and a dry run deletes none. ``verify`` accepts the directory."""
    shelf = quick_path / "shelf"
    shelf.mkdir()
    for days in range(10):
        place_of(shelf, MADE_AT_MS - days * DAY_MS, 4).write_bytes(backup.read_bytes())
    assert replog("backup", "prune", shelf, "--keep", "3d", "--dry-run", "--json").fields["kept"] == 3
    assert len(list(shelf.iterdir())) == 10
    assert "3 of 10 backups stay" in replog("backup", "prune", shelf, "--keep", "3d").out
    assert len(list(shelf.iterdir())) == 3
    assert len(replog("backup", "inspect", shelf, "--json").fields["backups"]) == 3
    assert replog("backup", "verify", shelf).code == 0
    assert replog("backup", "prune", shelf, "--keep", "all").code == 2
    done = replog("backup", "prune", quick_path / "state", "--keep", "3d")  # a wrong path must not pass silently
    assert (done.code, "has no backups" in done.err) == (4, True)


@pytest.mark.slow
def test_restore_prints_a_working_command_for_the_next_node(replog: Replog, backup: Path, quick_path: Path) -> None:
    """The printed command for the second node restores the same cluster. A formatted directory is refused."""
    done = replog("restore", backup, quick_path / "n1")
    assert done.code == 0
    line = next(line for line in done.err.splitlines() if "machine of n2" in line)
    words = line.split(": ")[-1].split()
    assert words[:2] == ["replog", "restore"]
    words[3] = str(quick_path / "n2")
    assert replog(*words[1:]).code == 0
    first, second = (read_identity(quick_path / name) for name in ("n1", "n2"))
    assert first is not None
    assert second is not None
    assert first.cluster == second.cluster
    assert first.membership == second.membership
    done = replog("restore", backup, quick_path / "n1")
    assert (done.code, "already formatted" in done.err) == (4, True)


def test_an_interrupted_restore_can_be_repeated(replog: Replog, backup: Path, quick_path: Path) -> None:
    """A partially restored directory is refused, and repeating the restore command starts over in it."""
    directory = quick_path / "n1"
    (directory / "state").mkdir(parents=True)
    (directory / "founding").touch()
    (directory / "state" / "data.mdb").write_bytes(b"half")
    done = replog("inspect", directory)
    assert (done.code, "run the same restore command again" in done.err) == (4, True)
    words = ["restore", backup, directory, "--member", "n1=127.0.0.1:7101", "--json"]
    assert replog(*words).fields["slot"] == 4
    assert sorted(path.name for path in directory.iterdir()) == ["identity", "log", "members.toml", "origin", "state"]


@pytest.mark.parametrize(
    ("words", "says"),
    [
        (["--node", "n7"], "not among the members"),
        (["--cluster", "abc"], "32 hexadecimal digits"),
        (["--slot", "9"], "--archive"),
        (
            ["--time", "soon", "--archive", ".", "--state-machine", "tests.unit.node.machines:Ledger"],
            "is not a valid time",
        ),
    ],
)
def test_invalid_or_inconsistent_options_are_rejected(
    replog: Replog, backup: Path, quick_path: Path, words: list[str], says: str
) -> None:
    """Invalid or inconsistent options are rejected before the data directory is created."""
    done = replog("restore", backup, quick_path / "n1", *words)
    assert (done.code, says in done.err) == (2, True), done.err
    assert not (quick_path / "n1").exists()


@pytest.mark.slow
@pytest.mark.parametrize("size", [0, 100, 16_400])
@pytest.mark.parametrize(("torn", "code"), [("monday", 0), ("tuesday", 5)])
def test_a_cut_off_backup_is_named_and_fails_verify_if_it_is_the_newest(replog, quick_path, torn, code, size):
    life = sample_history(quick_path / "state")
    for day, name in enumerate(("monday", "tuesday")):
        save(life, path := quick_path / f"{name}.backup", made_at_ms=MADE_AT_MS + day * DAY_MS)
        if name == torn:
            os.truncate(path, size)
            os.utime(path, (0, (MADE_AT_MS + day * DAY_MS) / 1000))
    life.store.close()
    (quick_path / "new.backup.partial").touch()
    listed = replog("backup", "inspect", quick_path, "--json")
    assert (listed.code, listed.fields["damaged"]) == (5, [f"{torn}.backup"])
    (quick_path / "replica.toml.backup").write_text("a file of another kind")
    done = replog("backup", "verify", quick_path, "--json")
    assert (done.code, f"{torn}.backup" in done.out) == (code, True)
    if code:
        assert done.fields["newest_intact"]["path"] == str(quick_path / "monday.backup")


def test_verify_names_the_newest_intact_backup_after_corrupt_ones(replog, backup, quick_path):
    whole, paths = backup.read_bytes(), [place_of(quick_path, MADE_AT_MS + day * DAY_MS, 4) for day in range(1, 4)]
    for path in paths:
        path.write_bytes(whole if path == paths[0] else whole[:-4] + b"flip")
    done = replog("backup", "verify", quick_path)
    assert (done.code, f"{paths[0]}: slot 4" in done.out, paths[1].name in done.err) == (5, True, True)
    assert backup.name not in done.out


def test_prune_keeps_and_names_the_backup_of_a_recreated_cluster(replog, quick_path):
    paths = [place_of(quick_path, MADE_AT_MS + number * 1000, 4) for number in range(2)]
    for number, path in enumerate(paths):
        life = sample_history(quick_path / str(number), began_later_ms=number)
        save(life, path)
        life.store.close()
    done = replog("backup", "prune", quick_path, "--keep", "1d", "--json")
    (warning,) = done.fields["warnings"]
    assert (done.code, done.fields["deleted"], warning in done.err) == (0, [], True)
    assert [path.name in warning for path in paths] == [True, False]


@pytest.mark.slow
def test_root_is_told_how_to_return_the_files_to_their_owner(replog, backup, quick_path, monkeypatch):
    directory, owner = logged(quick_path / "my data"), os.geteuid() or 4321
    assert "chown" not in replog("backup", "install", backup, directory).err
    os.chown(directory / "identity", owner, os.getegid())
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    for words in (("backup", "install", backup), ("compact",)):
        done = replog(*words, directory)
        assert done.code == 0
        advice = shlex.split(done.err.splitlines()[0].partition("run: ")[2])
        assert advice == ["chown", "-R", f"{owner}:{os.getegid()}", str(directory.resolve())]
