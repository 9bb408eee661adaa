"""A directory stays locked without its lock file."""

from pathlib import Path

import pytest

from replog.errors import Refused
from replog.storage.datadir.lock import LOCK_FILE, DirectoryLock, holder_of


@pytest.mark.slow
def test_deleting_the_lock_file_admits_no_second_holder(tmp_path: Path) -> None:
    lock = DirectoryLock(tmp_path)
    (tmp_path / LOCK_FILE).unlink()
    for _ in range(2):  # the first attempt creates a new lock file
        with pytest.raises(Refused):
            DirectoryLock(tmp_path)
        assert holder_of(tmp_path)
    lock.release()
    assert not holder_of(tmp_path)
    DirectoryLock(tmp_path).release()


def test_replacing_the_lock_file_with_a_copy_admits_no_second_holder(tmp_path: Path) -> None:
    lock = DirectoryLock(tmp_path)
    (tmp_path / LOCK_FILE).rename(tmp_path / "moved")
    (tmp_path / LOCK_FILE).write_bytes((tmp_path / "moved").read_bytes())
    with pytest.raises(Refused):
        DirectoryLock(tmp_path)
    lock.release()


@pytest.mark.slow
def test_a_holder_in_another_container_counts_as_a_node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    lock = DirectoryLock(tmp_path)
    (tmp_path / LOCK_FILE).unlink()
    monkeypatch.setattr("replog.storage.datadir.lock._PROCESSES", tmp_path / "none")
    for _ in range(2):
        with pytest.raises(Refused):
            DirectoryLock(tmp_path)
    lock.release()
