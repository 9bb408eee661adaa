"""A directory that has lost data or belongs to another node is refused, with the file's name and the next step.

A node that has forgotten its promises must not vote (P9), so no case may result in a fresh start.
"""

import errno
import fcntl
import os
import re
import shutil
import stat
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest

from replog.errors import Damaged, Lacking, Refused, ReplogError, StorageError
from replog.paxos.effects import LogWrite
from replog.storage.datadir.layout import (
    IDENTITY_FILE,
    LOCK_FILE,
    LOG_FOLDER,
    ORIGIN_FILE,
    format_directory,
    open_directory,
)
from replog.storage.lmdb.environment import DATA_FILE
from replog.storage.log.records import FORMAT_VERSION, IDENTITY_KEY, seal
from tests.system.faults.acknowledged import CLUSTER, LIMITS, MEMBERSHIP, NODE, ballot_of, record_of
from tests.system.faults.directories import adopt
from tests.unit.storage.page_size import PAGE_BYTES


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """Provide the directory of a stopped node with a promise and four acceptances."""
    path = tmp_path / "node"
    format_directory(path, node=NODE, cluster=CLUSTER, membership=MEMBERSHIP)
    held = open_directory(path)
    store = held.open_log(LIMITS)
    store.recover()
    store.write([LogWrite(ballot_of(1), tuple(record_of(slot) for slot in range(1, 5)), None)])
    store.close()
    held.close()
    return path


def refusal(path: Path, kind: type[ReplogError]) -> str:
    """Check that a start from ``path`` fails and changes no stored data, and return the error message."""
    before = contents(path)
    with pytest.raises(kind) as caught:
        start(path)
    assert contents(path) == before
    return str(caught.value)


def start(path: Path) -> None:
    held = open_directory(path)
    try:
        held.open_log(LIMITS).close()
    finally:
        held.close()


def run_and_stop(path: Path, promise: int = 1) -> str:
    """Open the log, write a promise and stop cleanly. Return the reason for abstaining, or ``""``."""
    held = open_directory(path)
    store = held.open_log(LIMITS)
    distrust = store.recover().damaged_reason
    store.write([LogWrite(ballot_of(promise), (), None)])
    store.finish()
    store.close()
    held.close()
    return distrust


def overwrite_in_place(folder: Path, copy: Path) -> None:
    """Overwrite the files in ``folder`` with those in ``copy``, keeping their inodes as ``cp`` does."""
    for file in copy.iterdir():
        (folder / file.name).write_bytes(file.read_bytes())


def contents(path: Path) -> dict[str, bytes]:
    """Return the contents of all files except the lock files and ``origin``."""
    passing = (LOCK_FILE, ORIGIN_FILE, "lock.mdb")
    files = [file for file in path.rglob("*") if file.is_file() and file.name not in passing]
    return {str(file.relative_to(path)): file.read_bytes() for file in files}


def overwrite(path: Path, place: int, data: bytes) -> None:
    with path.open("r+b") as file:
        file.seek(place)
        file.write(data)


# --- not formatted ---


def test_a_missing_or_empty_directory_is_refused_as_unformatted(tmp_path: Path) -> None:
    """The error suggests ``replog init``, but warns against it if a disk may be unmounted. Nothing is created."""
    for path in (tmp_path / "absent", tmp_path):
        text = refusal(path, Refused)
        assert f"{path} is not formatted" in text
        assert f"replog init {path}" in text
        assert "check that its disk is mounted and do not run" in text


def test_a_directory_with_unrelated_files_is_refused(tmp_path: Path) -> None:
    """The error says that a directory with unrelated files is not a data directory."""
    (tmp_path / "photos").mkdir()
    assert "is not a data directory of replog" in refusal(tmp_path, Refused)


def test_a_path_that_is_not_a_directory_is_refused(tmp_path: Path) -> None:
    """The error says that the path is not a directory."""
    (tmp_path / "file").write_text("x")
    with pytest.raises(Refused, match="file is not a directory; specify the node's data directory"):
        open_directory(tmp_path / "file")


@pytest.mark.parametrize(("owner", "call"), [(os, "stat"), (Path, "read_bytes")])
def test_an_unreadable_directory_is_reported_as_a_permission_error(
    directory: Path, monkeypatch: pytest.MonkeyPatch, owner: object, call: str
) -> None:
    """Whichever call is denied, the error reports a missing permission and says that the stored data is intact."""

    def refuse(path: Path, **_options: object) -> None:
        raise PermissionError(errno.EACCES, "Permission denied", str(path))

    with monkeypatch.context() as patch:
        patch.setattr(owner, call, refuse)
        with pytest.raises(Lacking, match=r"Permission denied.*The stored data is intact"):
            open_directory(directory)


def test_a_log_without_an_identity_file_is_refused(directory: Path) -> None:
    """A log without an identity file may belong to a node that has voted, so the directory is refused."""
    (directory / IDENTITY_FILE).unlink()
    text = refusal(directory, Refused)
    assert f"{directory / IDENTITY_FILE} is missing" in text
    assert "only node, restore a backup" in text
    assert "replace a dead node" in text


def test_formatting_refuses_a_non_empty_directory(directory: Path, tmp_path: Path) -> None:
    """Formatting overwrites neither a formatted directory nor a directory with unrelated files."""
    before = contents(directory)
    with pytest.raises(Refused, match="already formatted for node n1 of cluster"):
        format_directory(directory, node=NODE, cluster=CLUSTER, membership=MEMBERSHIP)
    assert contents(directory) == before
    other = tmp_path / "other"
    other.mkdir()
    (other / "thesis.tex").write_text("years of work")
    with pytest.raises(Refused, match=re.escape(f"{other} is not empty (it has thesis.tex)")):
        format_directory(other, node=NODE, cluster=CLUSTER, membership=MEMBERSHIP)


def test_a_formatted_directory_is_accessible_only_to_its_owner(directory: Path) -> None:
    """File permissions keep other users from reading commands or changing promises."""
    assert stat.S_IMODE(directory.stat().st_mode) == 0o700
    assert stat.S_IMODE((directory / LOG_FOLDER).stat().st_mode) == 0o700
    assert stat.S_IMODE((directory / LOG_FOLDER / DATA_FILE).stat().st_mode) == 0o600
    assert stat.S_IMODE((directory / IDENTITY_FILE).stat().st_mode) == 0o600


# --- foreign and copied files ---


@pytest.mark.parametrize("cluster", [CLUSTER, b"another cluster!"], ids=["other incarnation", "foreign cluster"])
def test_a_log_of_another_directory_is_refused(directory: Path, tmp_path: Path, cluster: bytes) -> None:
    """A log restored from an earlier formatting, or from another cluster, does not belong to this directory."""
    other = tmp_path / "other"
    format_directory(other, node=NODE, cluster=cluster, membership=MEMBERSHIP)
    shutil.rmtree(directory / LOG_FOLDER)
    shutil.copytree(other / LOG_FOLDER, directory / LOG_FOLDER)
    assert "is a copy, or was restored from a backup" in refusal(directory, Refused)
    adopt(directory)
    text = refusal(directory, StorageError)
    assert str(directory / LOG_FOLDER / DATA_FILE) in text
    assert cluster.hex() in text
    assert "never start a node from mixed files" in text


def test_an_unknown_format_is_refused_with_both_versions_in_the_error(directory: Path) -> None:
    """The node refuses a directory in an unknown format and does not change it."""
    newer = [FORMAT_VERSION + 1, CLUSTER, NODE, b"i" * 16, MEMBERSHIP]
    (directory / IDENTITY_FILE).write_bytes(seal(IDENTITY_KEY, msgspec.msgpack.encode(newer)))
    text = refusal(directory, StorageError)
    assert (
        f"{directory / IDENTITY_FILE} can't be used: the data directory has format version {FORMAT_VERSION + 1}" in text
    )
    assert "use the release that wrote it" in text


def test_a_corrupt_identity_file_falls_back_to_the_copy_in_the_log(directory: Path) -> None:
    """The node starts with a corrupt identity file, because the log has a second copy of the identity."""

    def identity() -> object:
        with closing(open_directory(directory)) as held, closing(held.open_log(LIMITS)) as store:
            return store.identity

    before = identity()
    overwrite(directory / IDENTITY_FILE, 9, b"?")
    assert identity() == before


def test_a_copied_directory_is_refused_until_its_origin_file_is_deleted(directory: Path, tmp_path: Path) -> None:
    """A copy may lack later promises, so it is refused until the operator deletes its ``origin`` file.

    A directory that was only renamed starts normally.
    """
    copy = tmp_path / "copy"
    shutil.copytree(directory, copy)
    text = refusal(copy, Refused)
    assert f"{copy} is a copy, or was restored from a backup" in text
    assert f"delete {copy / ORIGIN_FILE}" in text
    assert "replace a dead node" in text
    directory.rename(tmp_path / "moved")
    start(tmp_path / "moved")
    (copy / ORIGIN_FILE).unlink()
    start(copy)
    start(copy)


@pytest.mark.slow
def test_a_directory_overwritten_with_an_older_copy_is_refused(directory: Path, tmp_path: Path) -> None:
    """The inodes do not change, but the node detects the rollback if it has started or stopped since the copy."""
    copy = tmp_path / "copy"
    for begins_since in (1, 2, 3):
        if copy.exists():
            shutil.rmtree(copy)
        shutil.copytree(directory, copy)
        for _ in range(begins_since):
            run_and_stop(directory)
        now = tmp_path / "now"
        now.mkdir()
        for file in (path for path in copy.rglob("*") if path.is_file()):
            there = directory / file.relative_to(copy)
            (now / f"{there.parent.name}-{there.name}").write_bytes(there.read_bytes())
            there.write_bytes(file.read_bytes())  # keeps the inode, as cp does
        text = refusal(directory, Refused)
        assert f"{directory} was overwritten with an older copy" in text
        assert "`replog rejoin`" in text
        for file in (path for path in copy.rglob("*") if path.is_file()):
            there = directory / file.relative_to(copy)
            there.write_bytes((now / f"{there.parent.name}-{there.name}").read_bytes())
        shutil.rmtree(now)
        start(directory)  # succeeds now that the newest files are restored


def test_a_log_overwritten_with_an_older_copy_makes_the_node_abstain(directory: Path, tmp_path: Path) -> None:
    """The log is behind the transaction that ``origin`` records, so the node abstains, also after further restarts."""
    shutil.copytree(directory / LOG_FOLDER, tmp_path / "copy")
    assert run_and_stop(directory, 2) == ""
    overwrite_in_place(directory / LOG_FOLDER, tmp_path / "copy")
    for _ in range(3):
        assert "the log was rolled back" in run_and_stop(directory, 3)


# --- in use ---


def test_a_directory_locked_by_this_process_does_not_blame_another_process(directory: Path) -> None:
    """The error says that this process holds the lock, because advice to stop another process would mislead."""
    held = open_directory(directory)
    assert "is already held by this process" in refusal(directory, Refused)
    held.close()
    start(directory)


def test_a_starting_node_waits_while_inspect_holds_the_lock(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A starting node waits while ``inspect`` briefly holds the lock, because a refused node would not be restarted."""
    start(directory)
    with (directory / LOCK_FILE).open() as looking:
        fcntl.flock(looking, fcntl.LOCK_SH)

        def sleep(seconds: float) -> None:
            if seconds >= 0.005:
                fcntl.flock(looking, fcntl.LOCK_UN)

        monkeypatch.setattr("replog.storage.datadir.lock.time", SimpleNamespace(sleep=sleep))
        open_directory(directory).close()


# --- lost and damaged ---


def test_a_missing_log_is_refused_instead_of_recreated(directory: Path) -> None:
    """A node without its log has forgotten its promises, so it must not start with an empty one."""
    (directory / LOG_FOLDER / DATA_FILE).unlink()
    text = refusal(directory, StorageError)
    assert str(directory / LOG_FOLDER / DATA_FILE) in text
    assert "never starts with an empty log" in text
    assert "only node, restore a backup" in text


@pytest.mark.parametrize("size", [0, 100, PAGE_BYTES, 3 * PAGE_BYTES, 6 * PAGE_BYTES])
def test_a_truncated_log_is_refused_before_it_is_mapped(directory: Path, size: int) -> None:
    """The page check reports a truncated file before LMDB maps it, because reading past its end causes SIGBUS."""
    os.truncate(directory / LOG_FOLDER / DATA_FILE, size)
    text = refusal(directory, Damaged)
    assert f"{directory / LOG_FOLDER / DATA_FILE} is corrupt" in text
    assert "truncated" in text or "wrong page number" in text
    assert "replace a dead node" in text


@pytest.mark.parametrize("pages", [(0,), (1,), (0, 1)])
def test_zeroed_root_pages_are_refused(directory: Path, pages: tuple[int, ...]) -> None:
    """A log with a zeroed root page is reported as corrupt, and is not treated as empty."""
    for page in pages:
        overwrite(directory / LOG_FOLDER / DATA_FILE, page * PAGE_BYTES, bytes(PAGE_BYTES))
    assert f"root page {pages[0]} is overwritten or zeroed" in refusal(directory, Damaged)


def test_a_zeroed_log_is_refused(directory: Path) -> None:
    """A log file that contains only zeros is reported as corrupt, and is not treated as empty."""
    path = directory / LOG_FOLDER / DATA_FILE
    overwrite(path, 0, bytes(path.stat().st_size))
    assert "overwritten or zeroed" in refusal(directory, Damaged)


def test_an_unreadable_log_is_a_storage_error(directory: Path) -> None:
    """A directory in place of the log file causes a ``StorageError`` that names the path, not a raw ``OSError``."""
    path = directory / LOG_FOLDER / DATA_FILE
    path.unlink()
    path.mkdir()
    assert str(path) in refusal(directory, StorageError)
