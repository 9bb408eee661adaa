"""Disaster recovery starts from a backup if no surviving state connects to the logs, and keeps the later slots."""

import os
import shutil
from pathlib import Path

import pytest

from replog.apply.sessions.session_table import SessionOptions
from replog.errors import Damaged, Refused
from replog.operations.backup.disaster_recovery import make_plan, recover, verify_recovered
from replog.paxos.ballot import Slot
from replog.storage.datadir.cluster_fingerprint_file import GENESIS_FILE, note_genesis
from replog.storage.datadir.inspection import read_genesis_of
from tests.unit.node.machines import Ledger, OlderLedger

from .sample_backups import SECOND_MS, sample_history, save
from .test_archive_continuity import write_archive
from .test_install import log_of, logged
from .test_salvage import FIVE


@pytest.fixture
def survivor(quick_path: Path) -> Path:
    """Return the only surviving directory of five nodes. It has slots 7 to 10 and the genesis, but no state."""
    directory = logged(quick_path / "n3", membership=FIVE)
    note_genesis(directory, read_genesis_of(directory))
    with log_of(directory) as log:
        log.install_floor(Slot(6), FIVE)
    return directory


def write_sample_backup(path: Path, slot: int, later_ms: int = 0) -> Path:
    """Write a backup of ``sample_history`` at ``slot``."""
    life = sample_history(path.with_name(f"life of {path.name}"), slot - 1, later_ms)
    save(life, path)
    life.store.close()
    return path


@pytest.mark.slow
@pytest.mark.parametrize(("slot", "through"), [(6, 10), (8, 10), (10, 10), (12, 12)])
def test_recovery_replays_the_surviving_slots_on_the_backup(
    quick_path: Path, survivor: Path, slot: int, through: int
) -> None:
    """Recovery replays the surviving slots on a backup that lies before, within or beyond them."""
    backup = write_sample_backup(quick_path / "one.backup", slot)
    plan = make_plan([survivor], backup=backup)
    assert (plan.begins_with, plan.chosen_through, plan.through) == (str(backup), through, through)
    _, stood, replayed = recover(plan, quick_path / "new", make_machine=Ledger, sessions=SessionOptions())
    again = verify_recovered(plan, quick_path / "new", make_machine=Ledger, sessions=SessionOptions())
    assert again == (stood, replayed)
    assert (replayed.commands, replayed.failed) == (through - slot, 0)
    life = sample_history(quick_path / "whole", through - 1)
    assert (stood.applied_through, stood.digest) == (through, life.applier.digest)
    life.store.close()


@pytest.mark.slow
def test_archive_digests_detect_recovery_with_the_wrong_state_machine(quick_path: Path, survivor: Path) -> None:
    """The archive's digests reveal a recovery with the wrong state machine.

    Without them, a state that lacks acknowledged writes could pass as complete.
    """
    plan = make_plan([survivor], backup=write_sample_backup(quick_path / "one.backup", 6))
    life = sample_history(quick_path / "whole", 7)
    write_archive(quick_path / "log", life.log, {Slot(8): life.applier.digest.hex()})
    life.store.close()
    given = {"sessions": SessionOptions(), "archive": quick_path / "log"}
    with pytest.raises(Refused, match="after slot 8 the replayed state differs from the replicas' state"):
        recover(plan, quick_path / "new", make_machine=OlderLedger, **given)
    _, _, replayed = recover(plan, quick_path / "new", make_machine=Ledger, **given)
    assert (replayed.compared_through, replayed.is_doubtful) == (8, False)
    with pytest.raises(Refused, match="after slot 8"):
        verify_recovered(plan, quick_path / "new", make_machine=OlderLedger, **given)


@pytest.mark.slow
def test_recovery_refuses_an_archive_without_segments_of_the_cluster(quick_path: Path, survivor: Path) -> None:
    plan = make_plan([survivor], backup=write_sample_backup(quick_path / "one.backup", 6))
    (quick_path / "log").mkdir()
    with pytest.raises(Refused, match="has no segment of cluster"):
        recover(plan, quick_path / "new", make_machine=Ledger, sessions=SessionOptions(), archive=quick_path / "log")


def test_recovery_stops_at_a_gap_after_the_backup(quick_path: Path, survivor: Path) -> None:
    """If slots are missing after the backup, recovery stops there, and the plan says which backup would help."""
    plan = make_plan([survivor], backup=write_sample_backup(quick_path / "one.backup", 4))
    assert plan.through == 4
    assert "Slots 5 to 6 were committed" in plan.says[-2]
    assert "Slots 7 to 10 survive and can be replayed on a backup of slot 6 or later" in plan.says[-1]


@pytest.mark.slow
def test_the_backup_is_unused_if_the_nodes_data_suffices(quick_path: Path) -> None:
    """The plan does not use the backup if the node's own data is enough."""
    directory = logged(quick_path / "n3", membership=FIVE)
    assert not make_plan([directory], backup=write_sample_backup(quick_path / "one.backup", 8)).begins_with


@pytest.mark.slow
def test_recovery_is_refused_if_a_quorum_survives_even_with_a_backup(quick_path: Path) -> None:
    """Recovery is refused if a quorum survives, even with a backup, because no new cluster is needed."""
    backup = write_sample_backup(quick_path / "one.backup", 8)
    with pytest.raises(Refused, match="are a quorum"):
        make_plan([logged(quick_path / "n3")], backup=backup)


@pytest.mark.slow
@pytest.mark.parametrize("later_s", [3_600, -3_600])
def test_a_backup_of_another_cluster_is_refused(quick_path: Path, survivor: Path, later_s: int) -> None:
    """Recovery refuses a backup of a recreated cluster with the same id. It would mix the commands of both."""
    backup = write_sample_backup(quick_path / "other.backup", 8, later_s * SECOND_MS)
    with pytest.raises(Refused, match="is from another cluster"):
        make_plan([survivor], backup=backup)


def test_a_backup_that_cannot_be_matched_to_the_log_is_refused(quick_path: Path, survivor: Path) -> None:
    """Recovery refuses a backup that it cannot match to the log.

    The log starts after the backup's slot, and a directory from an older release has no genesis file.
    """
    (survivor / GENESIS_FILE).unlink()
    with pytest.raises(Refused, match="use a later backup"):
        make_plan([survivor], backup=write_sample_backup(quick_path / "one.backup", 6))


def test_a_corrupt_backup_is_reported_during_planning(quick_path: Path, survivor: Path) -> None:
    """A corrupt backup is reported when the plan is made, before anybody relies on the plan."""
    backup = write_sample_backup(quick_path / "one.backup", 8)
    data = bytearray(backup.read_bytes())
    data[-40] ^= 4
    backup.write_bytes(data)
    with pytest.raises(Damaged, match="take another backup"):
        make_plan([survivor], backup=backup)


@pytest.mark.slow
def test_a_corrupt_backup_that_is_not_needed_is_a_warning(quick_path: Path) -> None:
    backup = write_sample_backup(quick_path / "one.backup", 8)
    os.truncate(backup, backup.stat().st_size - 1)
    plan = make_plan([logged(quick_path / "n3", membership=FIVE)], backup=backup)
    assert (plan.through, backup.name in plan.warnings[0]) == (10, True)


@pytest.mark.slow
def test_recovery_warns_of_a_longer_archive_and_ignores_a_namesake(quick_path: Path) -> None:
    plan, warnings = make_plan([logged(quick_path / "n3", membership=FIVE)]), []
    for commands, later_ms in ((13, 0), (20, -3_600 * SECOND_MS)):
        life = sample_history(quick_path / f"life{commands}", commands, later_ms)
        write_archive(quick_path / "one", life.log, {Slot(8): "00"} if later_ms else {})
        life.store.close()
        shutil.copytree(quick_path / "one", quick_path / "log", dirs_exist_ok=True)
        shutil.rmtree(quick_path / "one")
    given = {"sessions": SessionOptions(), "archive": quick_path / "log", "warn": warnings.append}
    recover(plan, quick_path / "new", make_machine=Ledger, **given)
    assert ("another cluster" in warnings[0], "reaches slot 14" in warnings[1]) == (True, True)


def without_log(path: Path, commands: int, size: int | None = 0, later_ms: int = 0) -> bytes:
    """Create the directory of n2 with a state and a cut-off or missing log. Return the state's digest."""
    life = sample_history(logged(path, membership=FIVE, node=2) / "state", commands, later_ms)
    life.flush()
    life.store.close()
    shutil.rmtree(path / "log") if size is None else os.truncate(path / "log" / "data.mdb", size)
    return life.applier.digest


@pytest.mark.slow
@pytest.mark.parametrize(("size", "is_alone"), [(0, False), (8192, True), (None, False)])
def test_a_directory_with_an_unreadable_log_gives_its_state(quick_path: Path, survivor: Path, size, is_alone) -> None:
    digest = without_log(broken := quick_path / "n2", 12, size)
    backup = write_sample_backup(quick_path / "one.backup", 4)
    plan = make_plan([broken] if is_alone else [broken, survivor], backup=backup)
    assert (plan.through, "n2" in plan.lost, plan.is_complete) == (13, True, False)
    assert (str(broken) in plan.says[0], "--replace" in plan.says[0]) == (True, False)
    assert recover(plan, quick_path / "new", make_machine=Ledger, sessions=SessionOptions())[1].digest == digest


@pytest.mark.slow
def test_a_state_without_its_log_must_be_of_the_same_cluster(quick_path: Path, survivor: Path) -> None:
    without_log(broken := quick_path / "n2", 7, later_ms=SECOND_MS)
    with pytest.raises(Refused, match="two clusters with the same name"):
        make_plan([broken, survivor])
    (survivor / GENESIS_FILE).unlink()
    assert [one.node for one in make_plan([broken, survivor]).directories] == ["n3"]
    shutil.rmtree(broken / "state")
    with pytest.raises(Damaged, match="restore a backup"):
        make_plan([broken])


def test_a_log_without_its_identity_file_gives_its_slots(quick_path: Path) -> None:
    ((directory := logged(quick_path / "n3")) / "identity").unlink()
    plan = make_plan([directory])
    assert (plan.through, plan.lost) == (10, ["n3"])
