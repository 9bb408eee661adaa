"""A restore continues with another build, and only from a state that it has verified."""

import shutil
from functools import partial
from itertools import count
from pathlib import Path

import pytest

from replog.apply.applier import Applier
from replog.apply.deploys.versions import NEWEST_CLUSTER_VERSION
from replog.apply.offline_replay import Diverged
from replog.apply.submission_format import ActivateCluster, Tick
from replog.errors import Damaged, Refused, UnsupportedVersion
from replog.operations.backup.restore import RestoreTarget, check_backup, restore_backup
from replog.operations.backup.segment_file import SegmentWriter
from replog.paxos.values import stamp_of
from replog.storage.datadir.layout import UNFINISHED_RESTORE_FILE, refuse_unstartable
from tests.unit.node.machines import Ledger

from .sample_backups import CLUSTER, MADE_AT_MS, sample_history, save


class Changed(Ledger):
    def apply(self, state, command):
        return super().apply(state, command) + b"!"


class History:
    """A backup at slot 4. ``Changed`` runs the slots 7 and 8, and ``Ledger`` all others up to 10."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.saved = folder, folder / "data" / UNFINISHED_RESTORE_FILE
        life = sample_history(folder / "life")
        save(life, folder / "a.backup")
        save(life, folder / "other.backup", made_at_ms=MADE_AT_MS + 1)
        (folder / "archive").mkdir()
        self.log, self.digests, segment = life.log, {}, None
        for first, build in ((5, Ledger), (7, Changed), (9, Ledger)):
            life.flush()
            life.applier, writer = (
                Applier(build(), life.store),
                SegmentWriter(folder / "archive", CLUSTER.hex(), segment),
            )
            for slot in (first, first + 1):
                life.slot(life.commands(slot - 1, b"a"))
                writer.add(slot, life.log[slot])
                self.digests[slot] = life.applier.digest.hex()
            segment = writer.finish(self.digests)

    def replace_archive(self, log: dict[int, bytes]) -> str:
        """Leave one segment without a digest in the archive, and return its name."""
        shutil.rmtree(archive := self.folder / "archive")
        archive.mkdir()
        writer = SegmentWriter(archive, CLUSTER.hex(), None)
        for slot, value in log.items():
            writer.add(slot, value)
        return writer.finish({}).path.name

    def restore(self, build, backup: str = "a.backup", **limit) -> str:
        point = RestoreTarget(archive=self.folder / "archive", make_machine=build, **limit)
        restored = restore_backup(self.folder / backup, self.saved.parent, node=1, founders=(1,), point=point)
        return restored.stood.digest.hex()

    def saved_slot_after(self, build, backup: str = "a.backup") -> int | None:
        with pytest.raises(Diverged, match="kind of processor"):
            self.restore(build, backup)
        return check_backup(self.saved)[0].slot if self.saved.exists() else None


@pytest.fixture
def history(quick_path: Path) -> History:
    return History(quick_path)


@pytest.mark.slow
def test_each_build_continues_and_a_wrong_one_changes_nothing(history: History) -> None:
    assert [history.saved_slot_after(build) for build in (Changed, Ledger, Ledger, Changed)] == [None, 6, 6, 8]
    with pytest.raises(Refused, match="restore"):
        refuse_unstartable(history.saved.parent)
    assert (history.restore(Ledger), history.saved.exists()) == (history.digests[10], False)


@pytest.mark.slow
@pytest.mark.parametrize("slot", [5, 6])
@pytest.mark.parametrize("is_by_time", [False, True])
def test_the_saved_state_is_not_taken_past_the_target(history: History, slot: int, is_by_time: bool) -> None:
    history.saved_slot_after(Ledger)
    limit = {"time_ms": stamp_of(history.log[slot])} if is_by_time else {"slot": slot}
    assert history.restore(Ledger, **limit) == history.digests[slot]


@pytest.mark.slow
def test_the_restore_of_another_backup_starts_over(history: History) -> None:
    assert history.saved_slot_after(Ledger) == history.saved_slot_after(Changed, "other.backup") == 6


def test_a_state_that_nondeterministic_code_has_matched_only_once_is_not_saved(history: History) -> None:
    runs = count()
    assert history.saved_slot_after(lambda: Changed() if next(runs) else Ledger()) is None


def test_a_run_that_meets_a_version_which_its_build_lacks_saves_its_state(quick_path: Path) -> None:
    life, archive, directory = sample_history(quick_path / "life"), quick_path / "archive", quick_path / "data"
    save(life, quick_path / "a.backup")
    archive.mkdir()
    life.slot(life.commands(4, b"a"))
    (writer := SegmentWriter(archive, CLUSTER.hex(), None)).add(5, life.log[5])
    writer = SegmentWriter(archive, CLUSTER.hex(), writer.finish({5: life.applier.digest.hex()}))
    with pytest.raises(UnsupportedVersion):
        life.slot(ActivateCluster(NEWEST_CLUSTER_VERSION + 1))
    writer.add(6, life.log[6])
    writer.finish({})
    point = RestoreTarget(archive=archive, make_machine=Ledger)
    with pytest.raises(UnsupportedVersion):
        restore_backup(quick_path / "a.backup", directory, node=1, founders=(1,), point=point)
    assert check_backup(directory / UNFINISHED_RESTORE_FILE)[0].slot == 5


@pytest.mark.slow
def test_the_saved_state_is_not_taken_past_the_end_of_the_archive(history: History) -> None:
    history.saved_slot_after(Ledger)
    name = history.replace_archive({5: history.log[5]})
    assert history.restore(Ledger, trusted_chains=[name]) == history.digests[5]


def test_the_saved_state_does_not_continue_with_another_log(history: History) -> None:
    history.saved_slot_after(Ledger)
    other = sample_history(history.folder / "other", commands=6, began_later_ms=1)
    name = history.replace_archive({slot: other.log[slot] for slot in (5, 6, 7)})
    with pytest.raises(Refused, match="another cluster"):
        history.restore(Ledger, trusted_chains=[name])


@pytest.mark.slow
def test_a_restore_does_not_delete_its_own_input(history: History) -> None:
    history.saved_slot_after(Ledger)
    with pytest.raises(Refused, match="not empty"):
        history.restore(Changed, str(history.saved), slot=8)
    moved = history.saved.rename(history.folder / "moved.backup")
    assert history.restore(Changed, moved.name, slot=8) == history.digests[8]


def test_a_damaged_saved_state_gets_the_advice_to_delete_it(history: History) -> None:
    history.saved_slot_after(Ledger)
    history.saved.write_bytes(history.saved.read_bytes()[:-1])
    with pytest.raises(Damaged, match="delete that file"):
        history.restore(Changed)


def test_a_restore_does_not_delete_an_input_that_is_named_through_a_link(history: History) -> None:
    history.saved_slot_after(Ledger)
    (history.folder / "latest.backup").symlink_to(history.saved)
    with pytest.raises(Refused, match="not empty"):
        history.restore(Changed, "latest.backup", slot=8)
    assert history.saved.exists()


@pytest.mark.slow
def test_a_restore_without_an_archive_deletes_the_saved_state_only_if_it_succeeds(history: History) -> None:
    history.saved_slot_after(Ledger)
    restore = partial(restore_backup, directory=history.saved.parent, node=1, founders=(1,))
    for backup, cluster in ((history.saved, b""), (history.folder / "a.backup", bytes(16))):
        with pytest.raises(Refused):
            restore(backup, cluster=cluster)
        assert history.saved.exists()
    assert (restore(history.folder / "a.backup").stood.applied_through, history.saved.exists()) == (4, False)


def test_a_digest_before_the_first_command_is_no_progress(quick_path: Path) -> None:
    life, archive, directory = sample_history(quick_path / "life"), quick_path / "archive", quick_path / "data"
    save(life, quick_path / "a.backup")
    archive.mkdir()
    segment = None
    for slot, submission in ((5, Tick()), (6, life.commands(4, b"a"))):
        life.slot(submission)
        (writer := SegmentWriter(archive, CLUSTER.hex(), segment)).add(slot, life.log[slot])
        segment = writer.finish({slot: life.applier.digest.hex()})
    point = RestoreTarget(archive=archive, make_machine=Changed)
    with pytest.raises(Diverged, match="kind of processor"):
        restore_backup(quick_path / "a.backup", directory, node=1, founders=(1,), point=point)
    assert not any(directory.iterdir())


def test_an_error_names_the_saved_state_only_if_it_exists(history: History) -> None:
    for build, is_saved in ((Changed, False), (Ledger, True)):
        with pytest.raises(Diverged) as raised:
            history.restore(build)
        assert (str(history.saved) in str(raised.value)) is is_saved
