"""A backup file is intact, or the error names the corrupt part."""

import os
import re
from pathlib import Path

import pytest

from replog.errors import Damaged, Refused
from replog.storage.files.atomic import write_at
from replog.storage.files.header import PAGE_BYTES
from replog.storage.state.backup_file import BackupFile, BackupWriter
from replog.storage.state.lmdb_store import LmdbStateStore

from .sample_backups import sample_history, save


def test_a_backup_round_trips_all_rows_and_internal_records(quick_path: Path) -> None:
    """Loading a backup restores every row and every internal record, at the slot in its header."""
    life = sample_history(quick_path / "state")
    facts = save(life, quick_path / "one.backup")
    store = LmdbStateStore.open(quick_path / "again", map_step_bytes=2**20)
    with BackupFile(quick_path / "one.backup") as backup:
        assert backup.facts == facts
        backup.check()
        backup.load(store)
    assert list(store.scan(b"", None)) == list(life.store.scan(b"", None)) != []
    assert list(store.scan_records(b"")) == list(life.store.scan_records(b""))
    assert store.durable_through == facts.slot == life.applier.applied_through


@pytest.mark.slow
def test_a_flipped_bit_or_wrong_file_length_is_detected(quick_path: Path) -> None:
    """A flipped bit in the header, its padding or the state is detected. So is a truncated or extended file."""
    path = quick_path / "one.backup"
    save(sample_history(quick_path / "state"), path)
    sound = path.read_bytes()
    told = len(sound[:PAGE_BYTES].rstrip())
    for place in [*range(told + 2), *range(told, PAGE_BYTES, 997), *range(PAGE_BYTES - 1, len(sound))]:
        flipped = bytearray(sound)
        flipped[place] ^= 1 << place % 8
        path.write_bytes(flipped)
        with pytest.raises((Damaged, Refused), match=re.escape(str(path))) as caught, BackupFile(path) as backup:
            backup.check()
        if place >= PAGE_BYTES:
            named = re.search(r"from byte ([\d,]+)", str(caught.value))
            assert named is not None, (place, caught.value)
            assert PAGE_BYTES <= int(named[1].replace(",", "")) <= place
    for wrong in (sound[:-1], sound + b"\0", sound[:PAGE_BYTES]):
        path.write_bytes(wrong)
        with pytest.raises(Damaged), BackupFile(path) as backup:
            backup.check()


def test_a_corrupt_backup_is_not_restored(quick_path: Path) -> None:
    """Loading a corrupt backup raises ``Damaged`` and installs nothing in the store."""
    path = quick_path / "one.backup"
    save(sample_history(quick_path / "state"), path, change=lambda data: data)
    damaged = bytearray(path.read_bytes())
    damaged[-1] ^= 1
    path.write_bytes(damaged)
    store = LmdbStateStore.open(quick_path / "again", map_step_bytes=2**20)
    with BackupFile(path) as backup, pytest.raises(Damaged, match="from byte"):
        backup.load(store)
    assert store.durable_through == 0


def test_an_unfinished_backup_leaves_no_file(quick_path: Path) -> None:
    """A writer replaces a leftover partial file, excludes a second writer, and removes the file if unfinished."""
    partial = quick_path / "one.backup.partial"
    partial.write_bytes(b"half of one, left by a process that was killed" * 1000)
    writer = BackupWriter(partial)
    assert partial.stat().st_size == 0
    with pytest.raises(Refused, match="another process"):
        BackupWriter(partial)
    writer.add(b"rows")
    writer.close()
    assert list(quick_path.iterdir()) == []


def test_a_disk_full_error_names_the_file() -> None:
    """The error for a full disk names the file, which the operating system's error does not."""
    descriptor = os.open("/dev/full", os.O_WRONLY)
    try:
        with pytest.raises(OSError, match=r"No space left on device \(in pwrite\): '/backups/new'"):
            write_at(descriptor, Path("/backups/new"), b"a", 0)
    finally:
        os.close(descriptor)


def test_the_writer_creates_a_new_private_file_instead_of_reusing_one(quick_path: Path) -> None:
    """The writer creates a new private file instead of reusing one that another user may have open.

    A backup contains the whole state, and its directory may be shared.
    """
    partial = quick_path / "one.backup.partial"
    partial.touch()
    partial.chmod(0o666)
    with partial.open("rb") as opened:
        writer = BackupWriter(partial)
        writer.add(b"rows")
        assert opened.read() == b""
    assert partial.stat().st_mode & 0o777 == 0o600
    writer.close()
