"""A local cluster has the requested settings, and leaves no process or file behind."""

import os
import tempfile
from pathlib import Path

import pytest

from replog.local_cluster.cleanup import CleanupStack
from replog.storage.datadir.layout import DirectoryLock


def test_temporary_folders_of_killed_programs_are_cleaned_up(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Creating a temporary folder deletes the ones that killed programs left behind.

    It keeps folders that are locked, just created or named by the user, and it does not follow symlinks.
    """
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setattr(tempfile, "tempdir", None)
    made = {name: tmp_path / f"replog-{name}" for name in ("temporary-left", "temporary-used", "mine", "temporary-new")}
    for folder in made.values():
        (folder / "n1").mkdir(parents=True)
    lock = DirectoryLock(made["temporary-used"])
    for name in ("temporary-left", "temporary-used", "mine"):
        os.utime(made[name], (0.0, 0.0))
    (tmp_path / "replog-temporary-link").symlink_to(made["mine"])
    duties = CleanupStack()
    folder = duties.temporary_folder()
    lock.release()
    kept = {"replog-temporary-used", "replog-temporary-new", "replog-mine", "replog-temporary-link"}
    assert {path.name for path in tmp_path.iterdir()} == kept | {Path(folder).name}
    assert (made["mine"] / "n1").exists()
