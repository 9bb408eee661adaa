"""Interrupted backups and restores can be repeated, and leave no partial file under a final name."""

import re
from functools import partial
from pathlib import Path

import pytest

from replog.errors import Refused
from replog.operations.backup.restore import restore_backup
from replog.operations.backup.segment_file import SegmentWriter, read_segment
from replog.paxos.ballot import NodeId, Slot
from replog.storage.datadir.layout import open_directory
from replog.storage.state.backup_file import BackupFile
from tests.unit.backup.interruption import killed_at_each_step
from tests.unit.backup.sample_backups import sample_history, save
from tests.unit.backup.test_segment_file import chains


def refusal_of(directory: Path) -> str:
    """Return why a node cannot start from the directory, or an empty string if it can."""
    try:
        open_directory(directory).close()
    except Refused as refusal:
        return str(refusal)
    return ""


@pytest.mark.slow
def test_a_killed_restore_cannot_start_a_node_and_can_be_repeated(quick_path: Path) -> None:
    """No node starts from a partly restored directory, and repeating the command completes the restore."""
    backup, directory = quick_path / "one.backup", quick_path / "n1"
    life = sample_history(quick_path / "state")
    save(life, backup)
    life.store.close()
    restore = partial(restore_backup, backup, directory, node=NodeId(1), founders=(NodeId(1),))
    steps = 0
    for _step in killed_at_each_step(restore, directory):
        refusal = refusal_of(directory)
        if not refusal:
            break
        assert re.search("run the same restore command again|is not formatted", refusal)
        steps += 1
    assert steps > 15
    assert not refusal_of(directory)
    with pytest.raises(Refused, match="already formatted"):
        restore()


@pytest.mark.slow
def test_a_killed_backup_leaves_no_partial_file_under_its_final_name(quick_path: Path) -> None:
    """A backup appears under its final name only when it is complete."""
    life = sample_history(quick_path / "state")
    life.flush()
    life.store.close()
    path = quick_path / "saved" / "one.backup"
    path.parent.mkdir()

    def take() -> None:
        save(sample_history(quick_path / "again" / str(len(list((quick_path / "again").iterdir())))), path)

    (quick_path / "again").mkdir()
    steps = 0
    for _step in killed_at_each_step(take, path.parent):
        steps += 1
        if path.exists():
            with BackupFile(path) as backup:
                backup.check()
    assert steps > 2
    assert list(path.parent.iterdir()) == [path]


def test_a_killed_segment_write_is_atomic_and_can_be_retried(quick_path: Path) -> None:
    """A segment is in the archive completely or not at all, and a retry overwrites the partial file."""

    def write() -> None:
        if not any(quick_path.glob("*.segment")):
            writer = SegmentWriter(quick_path, "ab" * 16, None)
            for slot in range(1, 11):
                writer.add(Slot(slot), b"\x90")
            writer.finish()

    steps = 0
    for _step in killed_at_each_step(write, quick_path):
        steps += 1
        for (segment,) in chains(quick_path):
            assert len(list(read_segment(segment))) == 10
    assert steps == 4
    assert len(list(quick_path.iterdir())) == 1
