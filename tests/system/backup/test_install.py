"""A stopped node continues from an installed backup, whatever a replay of its log would give.

These tests start processes. The others are in ``tests/unit/backup/test_install.py``.
"""

import shutil
from pathlib import Path

import pytest

from replog.errors import Refused
from replog.operations.backup.node_state_restore import install_backup
from tests.system.storage.helpers import small_disk
from tests.unit.backup.sample_backups import sample_history
from tests.unit.backup.test_install import backup, logged

__all__ = ["backup"]


@pytest.mark.slow
@pytest.mark.parametrize("left_bytes", [0, 20_000, 100_000, 200_000])
def test_a_full_disk_leaves_no_partial_state(quick_path: Path, backup: Path, left_bytes: int) -> None:
    """If the disk fills up at any stage, the install is refused and leaves no partial state that would use space."""
    with small_disk(quick_path / "disk", "16m") as disk:
        directory = logged(disk / "n3")
        life = sample_history(directory / "state", commands=9)
        life.flush()
        life.store.close()
        free_bytes = shutil.disk_usage(disk).free
        (disk / "ballast").write_bytes(bytes(free_bytes - left_bytes))
        with pytest.raises(Refused, match="not enough free space"):
            install_backup(backup, directory)
        assert sorted(file.name for file in (directory / "state").iterdir()) == ["data.mdb", "lock.mdb"]
