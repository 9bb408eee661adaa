"""The replica's stored metadata."""

import pytest

from replog.apply.applier import Applier
from replog.apply.deploys.versions import VERSIONS_KEY
from replog.apply.metadata import BackupProgress
from replog.errors import StorageError
from replog.paxos.ballot import Slot
from replog.storage.state.memory_store import MemoryStateStore

from .harness import Run


def test_a_reported_backup_needs_a_flush_even_without_a_command() -> None:
    """A reported backup makes the state need a flush. Otherwise a clean restart would show the previous backup."""
    store = MemoryStateStore()
    run = Run(lambda _state, _command: b"", store)
    run(b"a")
    run.flush()
    assert run.applier.is_flushed
    run.applier.note_backup_progress(BackupProgress(1_700_000_000_000, Slot(1)))
    assert not run.applier.is_flushed
    run.flush()
    assert run.applier.is_flushed
    store.crash()
    assert Applier(run.applier._machine, store).flusher.backup_progress == BackupProgress(1_700_000_000_000, Slot(1))


def test_an_archive_position_beyond_the_applied_slot_is_ignored() -> None:
    """An archive position above the applied slot is ignored until the node reaches it.

    Otherwise one wrong report would mark everything as archived permanently.
    """
    run = Run(lambda _state, _command: b"")
    shown = []
    for told in (1, 2**63 - 1, 0, 3, 2):
        run(b"a")
        run.applier.note_backup_progress(BackupProgress(0, Slot(told)))
        shown.append(run.applier.flusher.backup_progress.archived_at(run.applier.applied_through))
    assert shown == [1, 0, 0, 3, 3]
    run.applier.note_backup_progress(BackupProgress(0, Slot(6)))
    run(b"a")
    assert run.applier.flusher.backup_progress.archived_at(run.applier.applied_through) == 6


@pytest.mark.parametrize("stored", [b"\x91\xa1x", b"\x93\x0c", b"\xc1", b"\x93\x0c\x02\x94\x01\x00\xc4\x00\xa1\xff"])
def test_a_versions_record_that_cannot_be_decoded_is_a_storage_error(stored: bytes) -> None:
    store = MemoryStateStore()
    store.put_record(VERSIONS_KEY, stored)
    with pytest.raises(StorageError, match="versions"):
        Run(lambda _state, _command: b"", store)
