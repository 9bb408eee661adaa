"""A directory stays locked without its lock file."""

from __future__ import annotations

from pathlib import Path

import pytest

from replog.errors import Refused
from replog.storage.datadir.lock import LOCK_FILE, DirectoryLock, holder_of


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
