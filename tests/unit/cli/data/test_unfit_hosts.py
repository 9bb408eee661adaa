"""Commands on a host that has no temporary directory, or whose processor has another layout of LMDB's pages."""

import sys
import tempfile
from pathlib import Path

import pytest

from replog.errors import Refused
from replog.storage.datadir.layout import open_directory
from replog.storage.lmdb.environment import make_environment
from tests.system.faults.directories import formatted, quick_path
from tests.unit.cli.conftest import Replog

from .test_backup import backup

__all__ = ["backup", "quick_path"]

each_platform = pytest.mark.parametrize(
    ("name", "value", "reason"), [("maxsize", 2**31 - 1, "32-bit"), ("byteorder", "big", "big-endian")]
)


@pytest.mark.parametrize(("variable", "named"), [("", "/tmp"), ("/scratch", "/scratch")])
def test_the_advice_names_the_missing_temporary_directory(
    replog: Replog, backup: Path, monkeypatch: pytest.MonkeyPatch, variable: str, named: str
) -> None:
    with monkeypatch.context() as patch:
        patch.setenv("TMPDIR", variable)
        patch.setattr(tempfile, "tempdir", None)
        patch.setattr(tempfile, "_candidate_tempdir_list", lambda: [str(backup.parent / "absent")])
        done = replog("backup", "verify", backup)
    assert done.code == 2
    assert f"make {named} a writable directory" in done.err
    assert "working directory" not in done.err


@each_platform
def test_another_page_layout_is_refused_before_anything_is_created(
    replog: Replog, backup: Path, monkeypatch: pytest.MonkeyPatch, name: str, value: object, reason: str
) -> None:
    new = backup.parent / "new"
    monkeypatch.setattr(sys, name, value)
    init = ("init", new, "--node", "n1", "--member", "n1=127.0.0.1:7101")
    for words in (init, ("restore", backup, new), ("backup", "verify", backup)):
        done = replog(*words)
        assert (done.code, reason in done.err) == (4, True), done.err
    assert not new.exists()
    assert replog("backup", "inspect", backup).code == 0


@each_platform
def test_an_existing_directory_is_refused_and_not_called_corrupt(
    replog: Replog, quick_path: Path, monkeypatch: pytest.MonkeyPatch, name: str, value: object, reason: str
) -> None:
    directory = formatted(quick_path / "node")
    monkeypatch.setattr(sys, name, value)
    with pytest.raises(Refused, match=reason):
        open_directory(directory)
    plan = quick_path / "plan.json"
    for words in (("verify", directory), ("inspect", directory), ("recover", "survey", directory, "--plan", plan)):
        done = replog(*words)
        assert (done.code, reason in done.err) == (4, True), done.err


@each_platform
def test_lmdb_writes_no_file_in_another_layout(
    quick_path: Path, monkeypatch: pytest.MonkeyPatch, name: str, value: object, reason: str
) -> None:
    monkeypatch.setattr(sys, name, value)
    with pytest.raises(Refused, match=reason):
        make_environment(quick_path, 2**20)
    assert not list(quick_path.iterdir())
