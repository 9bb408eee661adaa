"""An archive continues only a backup of the same log, and a mismatch names every possible cause."""

from collections.abc import Mapping
from pathlib import Path

import pytest

from replog.errors import Refused
from replog.operations.backup.restore import Restored, RestoreTarget, restore_backup
from replog.operations.backup.segment_file import SegmentWriter
from replog.paxos.ballot import NodeId, Slot
from replog.paxos.values import Batch, encode_value
from tests.unit.node.machines import Ledger

from .sample_backups import CLUSTER, sample_history, save


def write_archive(folder: Path, log: Mapping[Slot, bytes], digests: Mapping[Slot, str]) -> None:
    folder.mkdir()
    writer = SegmentWriter(folder, CLUSTER.hex(), None)
    for slot, value in log.items():
        writer.add(slot, value)
    writer.finish(digests)


def restored(path: Path, archive: Path) -> Restored:
    point = RestoreTarget(archive=archive, make_machine=Ledger)
    directory = path.with_name(f"from-{archive.name}")
    return restore_backup(path, directory, node=NodeId(1), founders=(NodeId(1),), point=point)


def test_a_restore_refuses_the_archive_of_another_log(quick_path: Path) -> None:
    """A restore refuses an archive whose entry at the backup's slot has another log time.

    Two clusters with the same name have the same id, so the id cannot tell their archives apart.
    """
    life = sample_history(quick_path / "life")
    path = quick_path / "a.backup"
    facts = save(life, path)
    life.slot(life.commands(4, b"a"))
    write_archive(quick_path / "own", life.log, {})
    assert restored(path, quick_path / "own").stood.applied_through == facts.slot + 1

    other = {slot: encode_value(Batch(1_800_000_000_000 + slot, [])) for slot in life.log}
    write_archive(quick_path / "other", other, {})
    with pytest.raises(Refused, match="differs from the backup at slot 4"):
        restored(path, quick_path / "other")


@pytest.mark.slow
def test_a_digest_mismatch_error_names_both_possible_causes(quick_path: Path) -> None:
    """If the replayed digest differs, the error names both causes: another state machine, or another log."""
    life = sample_history(quick_path / "life")
    path = quick_path / "a.backup"
    save(life, path)
    life.slot(life.commands(4, b"a"))
    life.slot(life.commands(5, b"a"))
    write_archive(quick_path / "own", life.log, {Slot(5): "00" * 32})
    with pytest.raises(Refused, match=r"--state-machine.*the logs of both"):
        restored(path, quick_path / "own")
