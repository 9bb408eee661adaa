"""The functions agree with ``pathlib`` on a healthy disk, and raise where it hides an error."""

import errno
import os
from collections.abc import Callable
from pathlib import Path

import pytest

from replog.operations.backup.archive_listing import find_ignored
from replog.support import file_status

TESTS = ("exists", "is_file", "is_dir", "is_fifo", "is_symlink")


def test_the_answers_are_those_of_pathlib(tmp_path: Path) -> None:
    (tmp_path / "folder/inner").mkdir(parents=True)
    (tmp_path / "folder/inner/file").touch()
    os.mkfifo(tmp_path / "pipe")
    for target in ("folder", "folder/inner/file", "pipe", "missing"):
        (tmp_path / f"link to {Path(target).name}").symlink_to(target)
    present = sorted(tmp_path.rglob("*"))
    assert list(file_status.descendants(tmp_path)) == present
    for path in (*present, tmp_path / "missing", tmp_path / "pipe/below"):
        assert [getattr(file_status, name)(path) for name in TESTS] == [getattr(path, name)() for name in TESTS]
        assert file_status.exists(path, follow_symlinks=False) == os.path.lexists(path)
        assert file_status.children(path) == sorted(path.glob("*"))
    assert file_status.real_path(tmp_path / "link to missing") == (tmp_path / "link to missing").resolve()


def failing(number: int, name: str, real: Callable[..., object]) -> Callable[..., object]:
    def call(path: Path, **options: object) -> object:
        if name in Path(path).parts:
            raise OSError(number, os.strerror(number), str(path))
        return real(path, **options)

    return call


@pytest.mark.parametrize("number", [errno.EIO, errno.EACCES, errno.ESTALE])
def test_any_other_error_is_raised(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, number: int) -> None:
    monkeypatch.setattr(os, "stat", failing(number, "bad", os.stat))
    monkeypatch.setattr(os, "lstat", failing(number, "bad", os.lstat))
    for name in (*TESTS, "children", "real_path"):
        with pytest.raises(OSError, match=os.strerror(number)):
            getattr(file_status, name)(tmp_path / "bad")


def test_an_archive_on_its_own_volume_may_have_a_closed_lost_and_found(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("lost+found", "aside"):
        monkeypatch.setattr(os, "scandir", failing(errno.EACCES, name, os.scandir))
    (tmp_path / "lost+found").mkdir()
    assert find_ignored(tmp_path, "cluster", 0) is None
    (tmp_path / "aside").mkdir()
    with pytest.raises(PermissionError):
        find_ignored(tmp_path, "cluster", 0)
