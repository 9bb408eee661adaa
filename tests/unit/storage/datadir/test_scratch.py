"""A temporary copy of the state outlives a killed process only until the next command."""

import os
import shutil
import tempfile

from replog.storage.datadir.scratch import scratch_folder


def test_the_next_user_deletes_an_abandoned_folder_but_none_in_use(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    with scratch_folder() as used:
        (used / "state").write_text("secret")
        abandoned = shutil.copytree(used.parent, f"{used.parent}-killed")
        for folder in (used.parent, abandoned):
            os.utime(folder, (0, 0))
        with scratch_folder() as other:
            assert set(tmp_path.iterdir()) == {used.parent, other.parent}
            assert not list(other.iterdir())
        assert (used / "state").exists()
    assert not list(tmp_path.iterdir())
