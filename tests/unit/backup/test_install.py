"""A stopped node continues from an installed backup, whatever a replay of its log would give."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from crc32c import crc32c

from replog.apply.metadata import read_meta
from replog.errors import Damaged, Refused
from replog.node.driver.startup_reconciliation import reconcile
from replog.operations.backup.node_state_restore import install_backup
from replog.paxos.ballot import Ballot, NodeId, Slot
from replog.paxos.effects import LogWrite
from replog.paxos.membership import Member, Membership
from replog.paxos.messages import AcceptedSlot
from replog.storage.datadir.cluster_fingerprint_file import note_genesis
from replog.storage.datadir.layout import format_directory, open_directory
from replog.storage.log.interface import LogStore
from replog.storage.state.backup_file import BackupFile
from replog.storage.state.interface import GENESIS_KEY
from replog.storage.state.lmdb_store import LmdbStateStore

from .sample_backups import CLUSTER, SECOND_MS, sample_history, save

N3 = NodeId(3)
ALONE = Membership(version=1, voters=(N3,))
BALLOT = Ballot(1, N3)


@pytest.fixture
def backup(quick_path: Path) -> Path:
    """Return a backup at slot 4."""
    life = sample_history(quick_path / "other")
    save(life, quick_path / "one.backup")
    life.store.close()
    return quick_path / "one.backup"


def formatted(path: Path, cluster: bytes = CLUSTER, membership: Membership = ALONE, node: NodeId = N3) -> Path:
    """Format a data directory with an empty log."""
    format_directory(path, node=node, cluster=cluster, membership=membership)
    return path


def logged(
    path: Path,
    *,
    commands: int = 9,
    later_ms: int = 0,
    membership: Membership = ALONE,
    node: NodeId = N3,
    first: int = 1,
) -> Path:
    """Format a data directory that has no state and the log of ``sample_history``, from slot ``first`` on.

    ``later_ms`` shifts the log times, which makes it the log of another cluster with the same id.
    """
    life = sample_history(path.with_name(f"life of {path.name}"), commands, later_ms)
    life.store.close()
    records = tuple(
        AcceptedSlot(slot, BALLOT, crc32c(value), value) for slot, value in life.log.items() if slot >= first
    )
    with log_of(formatted(path, membership=membership, node=node)) as log:
        log.write([LogWrite(BALLOT, records, records[-1].slot)])
    return path


@contextmanager
def log_of(path: Path) -> Iterator[LogStore]:
    opened = open_directory(path)
    log = opened.open_log()
    log.recover()
    yield log
    log.close()
    opened.close()


@pytest.mark.slow
@pytest.mark.parametrize("state", ["none", "another", "damaged"])
def test_install_replaces_the_state_and_compacts_the_log(quick_path: Path, backup: Path, state: str) -> None:
    """The backup replaces a missing, different or corrupt state, and the log is compacted through its slot."""
    directory = logged(quick_path / "n3")
    if state != "none":
        life = sample_history(directory / "state", commands=9)
        life.flush()
        life.store.close()
    if state == "damaged":
        (directory / "state/data.mdb").write_bytes(b"not a state")
    facts = install_backup(backup, directory)
    opened = open_directory(directory)
    log, store = opened.open_log(), LmdbStateStore.open(opened.state_path)
    try:
        assert read_meta(store).digest.hex() == facts.digest
        recovered = reconcile(log, read_meta(store).applied_through, store.installed_through)
        assert (recovered.compacted_through, recovered.chosen_through) == (4, 10)
    finally:
        store.close()
        log.close()
        opened.close()


@pytest.mark.slow
def test_a_refused_install_keeps_the_state(quick_path: Path, backup: Path) -> None:
    """The install refuses another cluster's backup, a running node and a corrupt backup, and keeps the state."""
    with pytest.raises(Refused, match="belongs to"):
        install_backup(backup, formatted(quick_path / "other_cluster", bytes(16)))
    directory = logged(quick_path / "n3")
    life = sample_history(directory / "state", commands=9)
    save(life, quick_path / "own.backup")
    life.store.close()
    running = open_directory(directory)
    with pytest.raises(Refused, match="use"):
        install_backup(backup, directory)
    running.close()
    data = bytearray(backup.read_bytes())
    data[-40] ^= 4
    backup.write_bytes(data)
    with pytest.raises(Damaged):
        install_backup(backup, directory)
    store = LmdbStateStore.open(directory / "state")
    assert read_meta(store).applied_through == 10
    store.close()


@pytest.mark.slow
@pytest.mark.parametrize(("commands", "later_s"), [(1, 3_600), (3, 3_600), (9, 3_600), (3, -3_600), (9, -3_600)])
def test_a_backup_of_another_cluster_with_the_same_name_is_refused(
    quick_path: Path, backup: Path, commands: int, later_s: int
) -> None:
    """The install refuses a backup of a recreated cluster with the same id. It would erase acknowledged commands."""
    directory = logged(quick_path / "n3", commands=commands, later_ms=later_s * SECOND_MS)
    with pytest.raises(Refused, match=r"differs from .* at slot"):
        install_backup(backup, directory)
    assert not (directory / "state").exists()


@pytest.mark.slow
def test_a_backup_of_a_later_and_longer_log_is_refused(quick_path: Path) -> None:
    """The genesis reveals another cluster's backup even when its log times are plausible."""
    life = sample_history(quick_path / "other", commands=15, began_later_ms=3_600 * SECOND_MS)
    save(life, quick_path / "other.backup")
    life.store.close()
    with pytest.raises(Refused, match=r"differs from .* at slot"):
        install_backup(quick_path / "other.backup", logged(quick_path / "n3"))


@pytest.mark.slow
@pytest.mark.parametrize("is_told", [True, False])
def test_with_an_empty_log_install_checks_the_genesis_of_the_state(
    quick_path: Path, backup: Path, is_told: bool
) -> None:
    """With no slot in the log, the install compares the backup's genesis with that of the node's state.

    The log is empty right after a node has received a snapshot. If the state has no genesis because an older release
    wrote it, the install is refused as well.
    """
    directory = logged(quick_path / "n3", commands=1)
    life = sample_history(directory / "state", commands=1, began_later_ms=SECOND_MS)
    if not is_told:
        life.store.put_record(GENESIS_KEY, None)
    life.flush()
    life.store.close()
    with log_of(directory) as log:
        log.install_floor(Slot(2), ALONE)
    with pytest.raises(Refused, match=r"differs from .* at slot" if is_told else "Start the node"):
        install_backup(backup, directory)


@pytest.mark.slow
@pytest.mark.parametrize("is_its_own", [True, False])
def test_without_a_state_install_checks_the_genesis_file(quick_path: Path, backup: Path, is_its_own: bool) -> None:
    """If the node has no state and its log starts after the backup's slot, the genesis file decides."""
    directory = logged(quick_path / "n3")
    with log_of(directory) as log:
        log.install_floor(Slot(4), ALONE)
    with BackupFile(backup) as file:
        genesis = bytes.fromhex(file.facts.genesis)
    note_genesis(directory, genesis if is_its_own else genesis[::-1])
    if is_its_own:
        assert install_backup(backup, directory).slot == 4
        return
    with pytest.raises(Refused, match=r"differs from .* at slot"):
        install_backup(backup, directory)


def test_install_refuses_an_empty_directory(quick_path: Path, backup: Path) -> None:
    """The install refuses an empty directory, which cannot show which of two same-named clusters it belongs to."""
    with pytest.raises(Refused, match="Start the node"):
        install_backup(backup, formatted(quick_path / "n3"))


def test_a_witness_is_refused(quick_path: Path, backup: Path) -> None:
    """The install refuses a witness, because the state would replace log entries that no other node may have."""
    described = (Member(N3, is_witness=True),)
    membership = Membership(version=1, voters=(NodeId(1), NodeId(2), N3), described=described)
    with pytest.raises(Refused, match="belongs to a witness"):
        install_backup(backup, logged(quick_path / "n3", membership=membership))


@pytest.mark.slow
def test_a_backup_older_than_the_compaction_point_is_refused(quick_path: Path, backup: Path) -> None:
    """The install refuses a backup that is older than the log's compaction point.

    A single node would lose its only state and wait forever for the missing slots.
    """
    directory = logged(quick_path / "n3")
    with log_of(directory) as log:
        log.install_floor(Slot(5), ALONE)
    with pytest.raises(Refused, match="of slot 5 or later"):
        install_backup(backup, directory)
