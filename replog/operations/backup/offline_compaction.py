"""Compact the files in a stopped node's data directory."""

from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Final

from replog.apply.metadata import read_backup_progress
from replog.errors import Refused, StorageFull
from replog.operations.admin.file_compaction import CompactionResult
from replog.paxos.ballot import node_name
from replog.paxos.recovered_state import RecoveredState
from replog.storage.datadir.layout import open_directory
from replog.storage.log.group_commit import SHRUNK_TAIL_BYTES
from replog.storage.log.interface import LogStore
from replog.storage.log.space import LogLimits
from replog.storage.state.lmdb_store import LmdbStateStore

_STEP_SLOTS: Final = 1024
_RESERVE_BYTES: Final = 4 * 2**20
"""A stopped node writes no log, so the copy may take nearly all free space."""


def compact_directory(
    path: Path, on_progress: Callable[[int, int], None] = lambda _done, _total: None
) -> CompactionResult:
    """Compact the log and the state in the data directory ``path``. It is safe to interrupt this at any point.

    Args:
        on_progress: Receives the bytes of the state that are copied, and an estimate of the total.

    Raises:
        Refused: ``path`` is not a data directory, or its node is running.
        StorageError: A file is corrupt, or the disk failed.
    """
    limits = LogLimits(journal=False, reserve_bytes=_RESERVE_BYTES)  # an existing journal is replayed anyway
    with (
        closing(open_directory(path)) as directory,
        closing(directory.open_log(limits)) as log,
        closing(directory.open_state(limits)) as state,
    ):
        log_bytes_before = log.file_bytes
        state_bytes_before = state.file_bytes
        _delete_old_slots(log, log.recover(), state)
        log_problem = _problem_of(log.shrink_file)
        state_problem = _problem_of(lambda: _compact_state(state, on_progress))
        if log_problem and not state_problem:
            log_problem = _problem_of(log.shrink_file)
        return CompactionResult(
            node=node_name(log.identity.node),
            state_bytes_before=state_bytes_before,
            state_bytes=state.file_bytes,
            log_bytes_before=log_bytes_before,
            log_bytes=log.file_bytes,
            problems=list(filter(None, (log_problem, state_problem))),
        )


def _delete_old_slots(log: LogStore, recovered: RecoveredState, state: LmdbStateStore) -> None:
    """Delete the slots that the state includes and the archive has, except for a short tail.

    Only a running node knows which slots a cluster with witnesses still needs (W1, W2), or needs from a removed node
    (M9). Those logs keep every slot.
    """
    membership = recovered.membership
    if membership.witnesses or log.identity.node not in membership.members:
        return
    through = min(state.durable_through, recovered.chosen_through)
    backup_positions = read_backup_progress(state)
    through = backup_positions.unneeded_through(through, recovered.compacted_through)
    compacted_through = recovered.compacted_through
    # ``retained_slots=through`` sets no limit on the number of slots, so the size in bytes limits the tail.
    while (
        target := log.compaction_target(through, retained_slots=through, retained_bytes=SHRUNK_TAIL_BYTES)
    ) > compacted_through:
        compacted_through = log.compact(target, slots_max=_STEP_SLOTS)


def _compact_state(state: LmdbStateStore, on_progress: Callable[[int, int], None]) -> None:
    total_bytes = state.file_bytes - state.free_bytes
    while not (progress := state.compact_step()).is_done:
        on_progress(progress.copied_bytes, total_bytes)


def _problem_of(compact: Callable[[], object]) -> str:
    try:
        compact()
    except (StorageFull, Refused) as error:
        return str(error)
    return ""
