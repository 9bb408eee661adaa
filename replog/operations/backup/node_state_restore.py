"""Replace a stopped node's state with a backup of its own cluster.

A node whose state is deleted rebuilds it from the log with the current code. If the code has changed, or a command is
not deterministic, the result differs from the other nodes' states. Installing a backup gives the node a known state
instead. The new state is built beside the old one and replaces it atomically, so an interrupted call can be repeated.

A recreated cluster has the same id as its predecessor. So a fingerprint of the log's first batch (the genesis) decides
whether the backup belongs to this log. If none is recorded, the log's timestamps decide.

This module never writes the log, which holds the node's promises. The next start reconciles the log with the state
(``node.driver.startup_reconciliation``).
"""

from pathlib import Path

from replog.errors import Damaged, Lacking, Refused, StorageError, StorageFull
from replog.paxos.values import STAMPS_SLOTS, stamp_of
from replog.storage.datadir.inspection import read_recorded_genesis
from replog.storage.datadir.layout import open_directory, read_identity
from replog.storage.files.atomic import fsync_directory
from replog.storage.files.preallocation import is_disk_full_error
from replog.storage.lmdb.environment import DATA_FILE, replace_data_file
from replog.storage.log.read_only import PinnedLog, open_pinned_log
from replog.storage.state.backup_file import BackupFacts, BackupFile, Progress
from replog.storage.state.environment import FRESH_FOLDER, INCOMING_FOLDER, remove_directory
from replog.storage.state.lmdb_store import LmdbStateStore


def install_backup(path: Path, directory: Path, *, progress: Progress = lambda _done, _all: None) -> BackupFacts:
    """Install a backup as the state of a stopped node, and return the backup's header.

    Args:
        path: The backup file.
        directory: The node's data directory.
        progress: Called with the bytes read and the total.

    Raises:
        Refused: The node is running or is a witness, its log belongs to another cluster or starts after the backup,
            ``path`` is not a backup, or the disk is full.
        Damaged: The backup is corrupt. The node keeps its state.
        StorageError, OSError: A file cannot be read or written.
    """
    with BackupFile(path) as backup:
        opened = open_directory(directory)
        try:
            identity = read_identity(directory)
            owner = identity.cluster.hex() if identity else "an unknown cluster"
            if owner != backup.facts.cluster_id:
                raise Refused(
                    f"{path} is a backup of cluster {backup.facts.cluster_id}, but {directory} belongs to {owner}; "
                    "use a backup of the node's own cluster."
                )
            with open_pinned_log(opened.log_path) as log:
                _check_fits(backup.facts, log, path, directory)
                genesis = log.genesis() or read_recorded_genesis(directory)
                _check_same_log(backup.facts, log, genesis, path, directory)
            _replace_state(backup, opened.state_path, progress)
        finally:
            opened.close()
        return backup.facts


def _check_fits(facts: BackupFacts, log: PinnedLog, path: Path, directory: Path) -> None:
    """Raise ``Refused`` if the node could not continue from the backup, or would lose data by installing it."""
    if log.identity().node in log.membership().witnesses:
        raise Refused(
            f"{directory} belongs to a witness, which keeps no state. Its log may be the only copy of the latest "
            "commands, and installing a state would discard them. Install the backup on another node."
        )
    floor = log.position().compacted_through
    if not log.chosen_through:
        raise Refused(
            f"cannot verify that {path} is from the same cluster, because the log of {directory} is empty. Start the "
            "node: it fetches a snapshot from its peers. To create a new cluster from a backup, use `replog restore`."
        )
    if facts.slot < floor:
        raise Refused(
            f"{path} ends at slot {facts.slot:,}, but the log of {directory} starts after slot {floor:,}, so this node "
            f"would lose the commands in between. Use a backup of slot {floor:,} or later."
        )


def is_same_log(facts: BackupFacts, log: PinnedLog, genesis: bytes) -> bool | None:
    """Return whether the backup was taken from this node's cluster, or None if there is no evidence either way.

    A cluster that was recreated under the same name has the same id, so this compares fingerprints and timestamps.
    The log time at a slot is the newest timestamp up to that slot, and it never decreases (P11). Only chosen slots
    count, because an accepted value may still be replaced. A log time below the backup's is weak evidence, since the
    slot with the newest timestamp may be compacted. It counts only if ``genesis`` is unknown.

    Args:
        facts: The backup's header.
        log: The node's log.
        genesis: The fingerprint of the log's first batch of commands; empty if unknown.
    """
    through = min(facts.slot, log.chosen_through)
    records = log.slots(max(1, through - STAMPS_SLOTS + 1), through + 1)
    newest_ms = max((stamp_of(record.value) for _, record in records if not isinstance(record, Damaged)), default=0)
    is_genesis_known = bool(genesis and facts.genesis)
    if (
        (is_genesis_known and genesis.hex() != facts.genesis)
        or newest_ms > facts.log_time_ms
        or (not is_genesis_known and through == facts.slot and 0 < newest_ms < facts.log_time_ms)
    ):
        return False
    return True if is_genesis_known or newest_ms else None


def _check_same_log(facts: BackupFacts, log: PinnedLog, genesis: bytes, path: Path, directory: Path) -> None:
    """Raise ``Refused`` unless the backup is provably from this node's cluster, not another with the same name."""
    is_same = is_same_log(facts, log, genesis)
    if is_same is None:
        raise Refused(
            f"cannot verify that {path} is from the cluster of {directory} and not from a recreated cluster with the "
            "same name, so installing it could lose data. Start the node: it fetches a snapshot from its peers. If you "
            "need this node to have a backup's state, submit a command, take a new backup, and stop the node again."
        )
    if not is_same:
        through = min(facts.slot, log.chosen_through)
        raise Refused(
            f"the log of {directory} differs from {path} at slot {through:,}: the backup is from another cluster with "
            "the same name. Take a new backup of the node's own cluster."
        )


def _replace_state(backup: BackupFile, folder: Path, progress: Progress) -> None:
    """Load a backup beside the current state, and then replace the state's data file atomically."""
    fresh = folder / FRESH_FOLDER
    remove_directory(fresh)  # left by a call that was killed
    try:
        _load(backup, fresh, progress)
        replace_data_file(fresh / DATA_FILE, folder / DATA_FILE)
        fsync_directory(folder)
        fsync_directory(folder.parent)
    except (StorageError, StorageFull, Lacking) as error:
        if not (isinstance(error, StorageFull) or is_disk_full_error(error)):
            raise
        size = f"{backup.facts.stream_bytes / 2**20:,.1f} MiB"
        raise Refused(
            f"not enough free space in {folder} to install a state of {size} beside the current one. The current state "
            "is unchanged. Free some space and run the command again."
        ) from None
    finally:
        remove_directory(fresh)
    remove_directory(folder / INCOMING_FOLDER)


def _load(backup: BackupFile, fresh: Path, progress: Progress) -> None:
    store = LmdbStateStore.open(fresh)
    try:
        backup.load(store, progress)
    finally:
        store.close()
