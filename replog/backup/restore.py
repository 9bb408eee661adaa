"""A new cluster from a backup: as it stood then or, with an archive of the log, at any later slot or moment.

The state machine is needed only to replay an archive.

Whether a backup can be restored: shown by doing it, in a folder that is thrown away.
"""

from __future__ import annotations

import tempfile
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import attrs

from replog.apply.applier import Applier
from replog.apply.metadata import Meta, begin_new_life, read_meta
from replog.apply.replay import Replayed, refuse_other_python, replay
from replog.apply.sessions import SessionOptions
from replog.backup.segment_file import Segment, chain_from, digests_of, read_segment, slots_after
from replog.errors import Damaged, Refused, StorageFull
from replog.paxos.ballot import NodeId, Slot
from replog.paxos.membership import Membership
from replog.paxos.values import stamp_of
from replog.storage.datadir.from_snapshot import found_cluster
from replog.storage.datadir.layout import Identity
from replog.storage.state.backup_file import BackupFacts, BackupFile, Progress
from replog.storage.state.lmdb_store import LmdbStateStore

_SESSIONS = "[sessions] "
_TELL_EVERY_SLOTS = 1_000


@attrs.frozen(kw_only=True)
class Point:
    """Where a state is brought to beyond its backup, with the slots of an archive.

    Parameters
    ----------
    archive: its folder.
    make_machine: makes the state machine that the log was run by.
    slot, time_ms: the last slot, or the last moment of log time since 1970; neither: all that the archive has.
    """

    archive: Path
    make_machine: Callable[[], Any]
    slot: Slot | None = None
    time_ms: int | None = None


@attrs.frozen(kw_only=True)
class Restored:
    """A directory with which a new cluster begins.

    Parameters
    ----------
    identity: whose it is.
    facts: of the backup.
    stood: the state at the point that it was brought to.
    archived_ms: the newest moment that backup and archive know of; what was asked for may be later.
    replayed: what came of the archive's commands; None: there was no archive.
    """

    identity: Identity
    facts: BackupFacts
    stood: Meta
    archived_ms: int
    replayed: Replayed | None = None


def restore_backup(
    path: Path,
    directory: Path,
    *,
    node: NodeId,
    founders: tuple[NodeId, ...],
    cluster: bytes = b"",
    point: Point | None = None,
    progress: Progress = lambda _done, _all: None,
) -> Restored:
    """Format ``directory`` for a founder of a new cluster that begins with what a backup has.

    Whoever was interrupted calls it again. Nodes and clients of the cluster that was backed up are refused by it.

    Parameters
    ----------
    path: the backup.
    directory: made if absent; must be empty.
    founders: the voters that the new cluster begins with; each needs the same backup, and the same ``point``.
    cluster: the new cluster's id, as the first founder's call has returned it; empty: this is the first.
    progress: told how many bytes of the backup, and then of the log, are read, and of how many.

    Raises
    ------
    Refused: the directory is not empty, or has no room; ``path`` is no backup; or what is asked for does not fit
        together.
    Damaged: the backup, or the archive, is.
    StorageError, OSError: something can't be read or written.
    """
    with BackupFile(path) as backup:
        facts = backup.facts
        segments = [] if point is None else _segments(point, facts)
        stood, replayed = Meta(), None

        def bring_in(folder: Path) -> bytes:
            nonlocal stood, replayed
            store = LmdbStateStore.open(folder)
            try:
                load_into(store, backup, directory, progress)
                if point is not None:
                    options = session_options(facts.terms)
                    applier = Applier(point.make_machine(), store, options)
                    slots = _slots(segments, facts, progress)
                    replayed = replay(
                        applier, slots, through=point.slot, until_ms=point.time_ms, digests=digests_of(segments)
                    )
                stood = read_meta(store)
                begin_new_life(store, bytes.fromhex(facts.cluster_id))
            finally:
                store.close()
            return stood.digest

        membership = Membership(version=1, voters=founders)
        identity = found_cluster(directory, node=node, membership=membership, cluster=cluster, bring_in=bring_in)
    archived_ms = max([facts.log_time_ms, *(segment.facts.time_ms for segment in segments)])
    return Restored(identity=identity, facts=facts, stood=stood, archived_ms=archived_ms, replayed=replayed)


def load_into(
    store: LmdbStateStore, backup: BackupFile, directory: Path, progress: Progress = lambda _done, _all: None
) -> None:
    """Load a backup where nobody waits until there is room. Raises ``Refused`` then, else as ``BackupFile.load``."""
    try:
        backup.load(store, progress)
    except StorageFull:
        size = f"{backup.facts.stream_bytes / 2**20:,.1f} MiB"
        raise Refused(
            f"there is no room for this state of {size} where {directory} is: make some, or name a folder on another "
            "disk, and give the command again."
        ) from None


def _slots(segments: Sequence[Segment], facts: BackupFacts, progress: Progress) -> Iterator[tuple[Slot, bytes]]:
    """What follows on the backup."""
    all_bytes = sum(segment.facts.value_bytes for segment in segments)
    done = 0
    for slot, value in slots_after(segments, facts.slot):
        done += len(value)
        if not slot % _TELL_EVERY_SLOTS:
            progress(done, all_bytes)
        yield slot, value


def _segments(point: Point, facts: BackupFacts) -> list[Segment]:
    """What of the archive is needed. Raises ``Refused`` if the point can't be reached, or not with the same results."""
    refuse_other_python(facts.terms)
    if point.slot is not None and point.slot < facts.slot:
        raise Refused(f"the backup stands at slot {facts.slot:,}, behind slot {point.slot:,}: take an older one.")
    if point.time_ms is not None and point.time_ms < facts.log_time_ms:
        raise Refused("the backup was made after that moment: take an older one.")
    chain = chain_from(point.archive, facts.cluster_id, facts.slot)
    _check_same_log(chain, facts, point.archive)
    last = chain[-1].facts
    if point.slot is not None and point.slot > last.last_slot:
        raise Refused(f"the archive {point.archive} ends at slot {last.last_slot:,}, before slot {point.slot:,}.")
    return [segment for segment in chain if segment.facts.last_slot > facts.slot]


def _check_same_log(chain: Sequence[Segment], facts: BackupFacts, archive: Path) -> None:
    """Two clusters of the same name have the same id. Stamps never fall along a log (P11), so the newest one that the
    archive has up to the backup's slot is the backup's log time. Raises ``Refused`` if it is another one."""
    newest_ms = 0
    for segment in chain:
        if segment.facts.last_slot <= facts.slot:
            newest_ms = max(newest_ms, segment.facts.time_ms)
        elif segment.facts.first_slot <= facts.slot:
            stamps = (stamp_of(value) for slot, value in read_segment(segment) if slot <= facts.slot)
            newest_ms = max(newest_ms, *stamps)
    if newest_ms and newest_ms != facts.log_time_ms:
        raise Refused(
            f"the archive {archive} has another log at slot {facts.slot:,} than this backup: that of another cluster "
            "with the same name, begun anew before or after. Name the archive that was written with the backup."
        )


def session_options(terms: dict[str, str]) -> SessionOptions:
    """Those that the log was run under, as they are told between nodes."""
    told = {name.removeprefix(_SESSIONS): int(value) for name, value in terms.items() if name.startswith(_SESSIONS)}
    known = {field.name for field in attrs.fields(SessionOptions)}
    return SessionOptions(**{name: value for name, value in told.items() if name in known})


def check_backup(
    path: Path,
    *,
    make_machine: Callable[[], Any] | None = None,
    progress: Progress = lambda _done, _all: None,
) -> tuple[BackupFacts, list[str]]:
    """Load the backup ``path`` into a state store; returns what it is, and what the state machine finds wrong with it.

    Parameters
    ----------
    make_machine: makes the state machine whose ``violations`` are asked for; None: none are.
    progress: told how many bytes are read, and of how many.

    Raises
    ------
    Refused: it is no backup of this release; or there is no room for it where temporary files are (TMPDIR).
    Damaged: it is damaged; the message names the place.
    StorageError: that disk fails.
    OSError: it can't be read.
    """
    with BackupFile(path) as backup, tempfile.TemporaryDirectory(prefix="replog-verify-") as folder:
        store = LmdbStateStore.open(Path(folder) / "state")
        try:
            load_into(store, backup, Path(folder), progress)
            meta, facts = read_meta(store), backup.facts
            if (meta.applied_through, meta.digest.hex()) != (facts.slot, facts.digest):
                raise Damaged(f"{path} holds the state at slot {meta.applied_through}, not the one that it says.")
            if make_machine is None:
                return facts, []
            return facts, Applier(make_machine(), store, session_options(facts.terms)).violations()
        finally:
            store.close()
