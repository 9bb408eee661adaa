"""Volume roots, file system types, and file systems that lack a call."""

import errno
import fcntl
import json
import os
import sys
from contextlib import closing
from pathlib import Path
from typing import NoReturn

import lmdb
import pytest

import replog
from replog import ports
from replog.cli.kit import run
from replog.errors import Lacking, StorageError
from replog.process.mounts import file_system_of
from replog.process.operating_system import allocate
from replog.storage.datadir.create import is_unused
from replog.storage.datadir.layout import make_empty_folder, refuse_unformatted
from replog.storage.datadir.lock import DirectoryLock
from replog.storage.files import file_systems
from replog.storage.files.atomic import fsync_directory, write_durably
from replog.storage.files.fail_stop import Failure
from replog.storage.state.backup_file import BackupWriter


def refuse(monkeypatch: pytest.MonkeyPatch, module: object, call: str, code: int) -> None:
    def fail(*_arguments: object) -> NoReturn:
        raise OSError(code, os.strerror(code))

    monkeypatch.setattr(module, call, fail)


def test_the_root_of_a_fresh_volume_counts_as_empty(tmp_path: Path) -> None:
    (tmp_path / "lost+found").mkdir()
    with pytest.raises(replog.Refused, match="is not formatted"):
        refuse_unformatted(tmp_path, is_starting=True)
    make_empty_folder(tmp_path, is_restoring=True)
    replog.format_directory(tmp_path, node="n1", members={"n1": "127.0.0.1:1"}, cluster="c")
    assert is_unused(tmp_path)
    assert (tmp_path / "lost+found").is_dir()


def test_the_file_system_type_comes_from_the_innermost_latest_mount(tmp_path: Path) -> None:
    mounts = [("/", "ext4"), (r"/a\040b", "xfs"), (r"/a\040b", "nfs4"), ("/a", "btrfs")]
    lines = [f"1 1 0:1 / {point} rw - {kind} source rw\n" for point, kind in mounts]
    (tmp_path / "mountinfo").write_text("".join(lines))
    assert [file_system_of(Path(path), tmp_path) for path in ("/a b/c", "/a/c", "/ab")] == ["nfs4", "btrfs", "ext4"]
    assert file_system_of(tmp_path, tmp_path / "no procfs") == ""


@pytest.mark.parametrize("kind", ["ext4", "xfs", "", "btrfs", "nfs4", "tmpfs", "overlay", "fuse.s3fs", "vfat"])
def test_file_systems_other_than_ext4_and_xfs_get_a_warning(
    kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(file_systems, "file_system_of", lambda _path: kind)
    warning = file_systems.file_system_warning(tmp_path)
    assert warning == "" if kind in ("ext4", "xfs", "") else f"{tmp_path} is on {kind}" in warning


def test_enospc_during_a_write_is_not_reported_as_a_disk_failure(tmp_path: Path) -> None:
    failure = Failure()
    error = failure.of(tmp_path, lmdb.DiskError(f"mdb_txn_commit: {os.strerror(errno.ENOSPC)}"))
    assert (type(error), error.exit_code) == (Lacking, 3)
    with pytest.raises(StorageError):
        failure.refuse()  # the write is never retried in this process
    assert Failure().of(tmp_path, OSError(errno.EIO, "I/O error")).exit_code == 5


def test_a_file_grows_without_fallocate(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    refuse(monkeypatch, os, "posix_fallocate", errno.EOPNOTSUPP)
    with (tmp_path / "file").open("w+b", buffering=0) as file:
        file.write(b"data")
        allocate(file.fileno(), 0, 2)
        allocate(file.fileno(), 0, 6)
        with pytest.raises(OSError, match=os.strerror(errno.ENOSPC)):
            allocate(file.fileno(), 0, 2**60)
    assert (tmp_path / "file").read_bytes() == b"data\0\0"


def test_unsupported_fsync_is_tolerated_only_for_directories(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    refuse(monkeypatch, os, "fsync", errno.EINVAL)
    fsync_directory(tmp_path)
    with pytest.raises(OSError, match=r"in fsync.*file\.partial"):
        write_durably(tmp_path / "file", b"data")
    refuse(monkeypatch, os, "fsync", errno.EIO)
    with pytest.raises(OSError, match="in fsync"):
        fsync_directory(tmp_path)


def test_a_required_directory_lock_fails_without_flock_support(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    refuse(monkeypatch, fcntl, "flock", errno.ENOLCK)
    with pytest.raises(OSError, match=r"in flock.*lock"):
        DirectoryLock(tmp_path)
    DirectoryLock(tmp_path, is_required=False).release()


def test_a_port_is_reserved_without_abstract_sockets(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (port,) = ports.free_ports(1)
    monkeypatch.setattr(sys, "platform", "darwin")
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    with ports.held(port):
        assert not ports.is_free(port)
        with pytest.raises(OSError, match=os.strerror(errno.EADDRINUSE)):
            ports.held(port)
    assert ports.is_free(port)


def test_a_backup_can_start_on_a_file_system_without_flock(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    refuse(monkeypatch, fcntl, "flock", errno.ENOLCK)
    partial = tmp_path / "a.backup.partial"
    partial.write_bytes(b"left by an interrupted backup")
    with closing(BackupWriter(partial)):
        assert partial.read_bytes() == b""


@pytest.mark.parametrize("call", ["fsync", "pwrite", "rename"])
def test_an_unexpected_errno_names_the_path_and_the_call(
    call: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def fail(first: object, *_arguments: object) -> NoReturn:
        raise OSError(errno.EINVAL, "Invalid argument", *([] if isinstance(first, int) else [str(first)]))

    monkeypatch.setattr(os, call, fail)
    code = run(lambda _tokens: write_durably(tmp_path / "file", b"data"), ["--json"])
    message = json.loads(capsys.readouterr().out)["error"]["message"]
    assert (code, message) == (2, f"{tmp_path}/file.partial: Invalid argument (in {call})")
