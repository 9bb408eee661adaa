"""Keeps the verified part of a replay, so that a restore can continue with another build of the state machine.

Slots from before cluster version 17 do not hold their results. No single build replays such slots across a change of
behaviour, and two builds cannot share a process. So a restore that meets other results saves its last verified state in
the data directory, as a backup. The next run starts from it.
Only a state that has matched a digest of the replicas is saved, so a wrong build cannot change its data.
"""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from replog.apply.deploys.compatibility_parameters import CLUSTER_VERSION_LABEL
from replog.apply.deploys.versions import read_versions
from replog.apply.metadata import read_meta
from replog.errors import ReplogError
from replog.paxos.ballot import Slot
from replog.storage.datadir.layout import STATE_FOLDER, UNFINISHED_RESTORE_FILE
from replog.storage.state.backup_file import BackupFacts, BackupFile, BackupWriter
from replog.storage.state.interface import StateStore
from replog.storage.state.snapshot_stream import STREAM_VERSION
from replog.support.file_status import exists

_CHUNK_BYTES: Final = 4 * 2**20


def save_progress(store: StateStore, origin: BackupFacts, directory: Path) -> None:
    """Durably save the flushed state that a replay has made of the backup ``origin``. Raises ``OSError``."""
    partial = directory / STATE_FOLDER / f"{UNFINISHED_RESTORE_FILE}.partial"  # the next run clears that folder
    with closing(store.open_snapshot()) as snapshot, closing(BackupWriter(partial)) as writer:
        is_last = False
        while not is_last:
            data, is_last = snapshot.read(writer.stream_bytes, _CHUNK_BYTES)
            writer.add(data)
        meta = read_meta(store)
        facts = replace(
            origin,
            slot=meta.applied_through,
            log_time_ms=meta.log_time_ms,
            digest=meta.digest.hex(),
            terms=origin.terms | {CLUSTER_VERSION_LABEL: str(read_versions(store).cluster)},
            snapshot=snapshot.name.hex(),
            stream_bytes=writer.stream_bytes,
            sha256=writer.sha256,
            stream_version=STREAM_VERSION,
        )
        writer.finish(facts, directory / UNFINISHED_RESTORE_FILE)


def find_progress(directory: Path, origin: BackupFacts, through: Slot, until_ms: int | None) -> Path | None:
    """Return what an earlier run has saved, unless it comes from another backup or lies past the recovery target."""
    path = directory / UNFINISHED_RESTORE_FILE
    if not exists(path):
        return None
    with BackupFile(path) as backup:
        saved = backup.facts
    if (saved.cluster_id, saved.genesis, saved.made_at_ms) != (origin.cluster_id, origin.genesis, origin.made_at_ms):
        return None
    return path if origin.slot < saved.slot <= through and (until_ms is None or saved.log_time_ms <= until_ms) else None


@contextmanager
def advising_on_progress(directory: Path) -> Iterator[None]:
    """Add to an error of the block how to continue or start over, if a state is saved."""
    try:
        yield
    except ReplogError as error:
        path = directory / UNFINISHED_RESTORE_FILE
        if exists(path):
            error.args = (
                f"{error} The verified part of the replay is saved as {path}. To continue from there, run this command "
                "again with the code that the cluster ran next. To start over with the oldest code, delete that file.",
            )
        raise
