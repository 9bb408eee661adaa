"""Gives a stopped node the state of a backup of its own cluster, in the place of the one that it has.

A state that is removed is made again from the log, by the code that runs then. Where other code ran those commands
first, or one of them is not deterministic, another one comes out than the other nodes have. So a state that has to be a
certain one is taken from a node that has it. The new one is made beside the old one and takes its place in one step;
whoever was interrupted calls again.

The first batch of the cluster says whether the backup fits, and the stamps of the log where a release before left no
word of that. The cluster's id does not: one begun anew under the same name has the same.

Never: touch the log, which holds what the node promised. Its next start brings it to the state (``node.driver.reconcile``).
"""

from __future__ import annotations

from pathlib import Path

from replog.errors import Damaged, Lacking, Refused, StorageError, StorageFull
from replog.paxos.values import STAMPS_SLOTS, stamp_of
from replog.storage.datadir.genesis import noted_genesis
from replog.storage.datadir.layout import open_directory, read_identity
from replog.storage.files.atomic import sync_folder
from replog.storage.files.preallocation import is_of_no_space
from replog.storage.lmdb.environment import DATA_FILE, put_in_place
from replog.storage.log.read_only import PinnedLog, open_pinned_log
from replog.storage.state.backup_file import BackupFacts, BackupFile, Progress
from replog.storage.state.environment import FRESH_FOLDER, INCOMING_FOLDER, remove_folder
from replog.storage.state.lmdb_store import LmdbStateStore
from replog.storage.state.read_only import read_genesis


def install_backup(path: Path, directory: Path, *, progress: Progress = lambda _done, _all: None) -> BackupFacts:
    """Put the state of the backup ``path`` into the data directory of a stopped node; returns what it is.

    Parameters
    ----------
    progress: told how many bytes are read, and of how many.

    Raises
    ------
    Refused: the node runs, keeps no state, or has another log than the backup is of, or one that begins behind it;
        ``path`` is no backup; or there is no room.
    Damaged: the backup is; the node keeps the state that it has.
    StorageError, OSError: something can't be read or written.
    """
    with BackupFile(path) as backup:
        opened = open_directory(directory)
        try:
            identity = read_identity(directory)
            if identity is None or identity.cluster.hex() != backup.facts.cluster_id:
                owner = identity.cluster.hex() if identity else "nobody knows which cluster"
                raise Refused(
                    f"{path} is of cluster {backup.facts.cluster_id}, and {directory} belongs to {owner}: take a "
                    "backup of the cluster that the node belongs to."
                )
            with open_pinned_log(opened.log_path) as log:
                _check_fits(backup.facts, log, path, directory)
                genesis = log.genesis() or read_genesis(opened.state_path) or noted_genesis(directory)
                _check_same_log(backup.facts, log, genesis, path, directory)
            _bring_in(backup, opened.state_path, progress)
        finally:
            opened.close()
        return backup.facts


def _check_fits(facts: BackupFacts, log: PinnedLog, path: Path, directory: Path) -> None:
    """Raises ``Refused`` where the node could not go on from the backup, or would lose what it has for it."""
    if log.identity().node in log.membership().witnesses:
        raise Refused(
            f"{directory} is a witness's, which keeps no state. Its log may be the only one that has what was chosen "
            "last, and a state would take the place of that: install the backup on another node."
        )
    floor = log.position().compacted_through
    if not log.chosen_through:
        raise Refused(
            f"the log of {directory} is empty, so nothing shows that {path} is of the same cluster. Start the node: it "
            "takes the state from the others. A new cluster begins with a backup by `replog restore`."
        )
    if facts.slot < floor:
        raise Refused(
            f"{path} stands at slot {facts.slot:,}, and the log of {directory} begins behind slot {floor:,}: what was "
            f"done between them would be lost here. Take a backup that stands at slot {floor:,} or later."
        )


def is_same_log(facts: BackupFacts, log: PinnedLog, genesis: bytes) -> bool | None:
    """Whether the backup is of this log; None: nothing shows it.

    Log time at a slot is the newest stamp up to there, and never falls (P11). Only what is known chosen counts: an
    acceptance above that may have lost. An earlier time says little, since the slot with the newest stamp may be gone:
    it counts only where nothing is known of the first batch.

    Parameters
    ----------
    genesis: with which batch the log began, as far as it is known here.
    """
    through = min(facts.slot, log.chosen_through)
    records = log.slots(max(1, through - STAMPS_SLOTS + 1), through + 1)
    newest_ms = max((stamp_of(record.value) for _, record in records if not isinstance(record, Damaged)), default=0)
    is_told = bool(genesis and facts.genesis)
    if (
        (is_told and genesis.hex() != facts.genesis)
        or newest_ms > facts.log_time_ms
        or (not is_told and through == facts.slot and 0 < newest_ms < facts.log_time_ms)
    ):
        return False
    return True if is_told or newest_ms else None


def _check_same_log(facts: BackupFacts, log: PinnedLog, genesis: bytes, path: Path, directory: Path) -> None:
    """Raises ``Refused`` if the backup is of another log, or if nothing shows that it is of this one."""
    is_same = is_same_log(facts, log, genesis)
    if is_same is None:
        raise Refused(
            f"nothing in {directory} shows that {path} is of the same cluster, and not of one begun anew under its "
            "name, so what the node has might be lost. Start the node: it takes the state from the others. If it has "
            "to be this one, stop the node again when the cluster has taken a command, and take a new backup."
        )
    if not is_same:
        through = min(facts.slot, log.chosen_through)
        raise Refused(
            f"{directory} has another log at slot {through:,} than {path} is of: that of another cluster with the same "
            "name, begun anew before or after. Take a new backup of the cluster that the node belongs to."
        )


def _bring_in(backup: BackupFile, folder: Path, progress: Progress) -> None:
    fresh = folder / FRESH_FOLDER
    remove_folder(fresh)  # a call that was killed left it
    try:
        _load(backup, fresh, progress)
        put_in_place(fresh / DATA_FILE, folder / DATA_FILE)
        sync_folder(folder)
        sync_folder(folder.parent)
    except (StorageError, StorageFull, Lacking) as error:
        if not (isinstance(error, StorageFull) or is_of_no_space(error)):
            raise
        size = f"{backup.facts.stream_bytes / 2**20:,.1f} MiB"
        raise Refused(
            f"there is no room in {folder} for this state of {size} beside the one that is there, which stays: make "
            "some on that disk, and give the command again."
        ) from None
    finally:
        remove_folder(fresh)
    remove_folder(folder / INCOMING_FOLDER)


def _load(backup: BackupFile, fresh: Path, progress: Progress) -> None:
    store = LmdbStateStore.open(fresh)
    try:
        backup.load(store, progress)
    finally:
        store.close()
