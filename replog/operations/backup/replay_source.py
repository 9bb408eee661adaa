"""The input of an offline replay: a backup or the empty state, the consecutive slots after it, and their digests.

A *chain* is a run of archive segments in which each has the hash of the one before. Nothing links a new chain to the
earlier slots, so only a later state digest can confirm that it continues the same log.
"""

from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from pathlib import Path

import attrs

from replog.apply.applier import Applier
from replog.apply.offline_replay import Replay
from replog.errors import Refused
from replog.paxos.ballot import BEFORE_LOG, Slot
from replog.state_machine import StateMachine
from replog.storage.datadir.scratch import scratch_folder
from replog.storage.state.backup_file import BackupFile, Progress
from replog.storage.state.interface import StateStore
from replog.storage.state.lmdb_store import LmdbStateStore

from .archive_listing import ArchiveListing, list_archive
from .archive_resolver import ArchiveResolver, Route
from .restore import archived_slots, describe_doubt, has_digest_after, load_into, session_options
from .segment_file import Segment


@attrs.frozen(kw_only=True)
class ReplaySource:
    """A state and the slots that follow it without a gap.

    Attributes:
        backup: The file with the state, or None for the empty state before slot 1.
        began_after: The last slot that the state includes.
        cluster_id, genesis: The ids of the cluster and of its log, in hex. Empty if they are unknown.
        terms: The cluster's compatibility parameters.
        segments: The slots.
        digests: The replicas' state digests after some of them, in hex.
        doubts: A description of each new chain that only a digest can confirm, by the slot before it.
        gap: Why later slots exist but cannot be replayed; empty if that is not so.
        obstacle: The error for a replay that goes beyond the segments.
        warnings: What else is wrong with the archive.
    """

    backup: Path | None = None
    began_after: Slot = BEFORE_LOG
    cluster_id: str = ""
    genesis: str = ""
    terms: dict[str, str] = attrs.field(factory=dict)
    segments: tuple[Segment, ...] = ()
    digests: Mapping[Slot, str] = attrs.field(factory=dict)
    doubts: Mapping[Slot, str] = attrs.field(factory=dict)
    gap: str = ""
    obstacle: Exception | None = None
    warnings: tuple[str, ...] = ()

    @property
    def last_slot(self) -> Slot:
        return self.segments[-1].facts.last_slot if self.segments else self.began_after

    def doubts_between(self, verified: int, diverged: int) -> list[str]:
        """Describe the chains that can explain a digest mismatch between the slots ``verified`` and ``diverged``."""
        return [f"{doubt}." for join, doubt in self.doubts.items() if verified <= join < diverged]

    @contextmanager
    def temporary_state(self, progress: Progress) -> Iterator[StateStore]:
        """Yield a copy of the first state, in the temporary directory (TMPDIR)."""
        with (
            scratch_folder() as folder,
            closing(LmdbStateStore.open(folder / "state")) as store,
        ):
            if self.backup is not None:
                with BackupFile(self.backup) as opened:
                    load_into(store, opened, folder, progress)
            yield store

    def begin(self, machine: StateMachine, store: StateStore) -> Replay:
        """Begin to replay the slots on ``store``. Only those from before cluster version 17 need ``machine``."""
        return Replay(Applier(machine, store, session_options(self.terms), is_replay=True), self.digests)

    def start(self, machine: StateMachine, store: StateStore) -> Applier:
        """Start ``machine`` on ``store``, with the checks of a node."""
        return Applier(machine, store, session_options(self.terms))

    def slots(self, progress: Progress) -> Iterator[tuple[Slot, bytes]]:
        """Yield each slot with its value. Then raise ``obstacle``, if there is one."""
        yield from archived_slots(self.segments, self.began_after, progress)
        if self.obstacle is not None:
            raise self.obstacle


def stored_source(backup: Path | None, archive: Path | None) -> ReplaySource:
    """Return a backup, or else the empty state, with the slots of ``archive`` that continue it.

    The slots end before a new chain that no digest can confirm, because it may be from another cluster.

    Raises:
        Refused: There is no backup, and the archive does not begin at slot 1.
        Damaged: The backup is corrupt.
        OSError: A file cannot be read.
    """
    source = ReplaySource()
    time_ms = 0
    if backup is not None:
        with BackupFile(backup) as opened:
            facts = opened.facts
        source = ReplaySource(
            backup=backup, began_after=facts.slot, cluster_id=facts.cluster_id, genesis=facts.genesis, terms=facts.terms
        )
        time_ms = facts.log_time_ms
    if archive is None:
        return source
    listing = list_archive(archive, source.began_after)
    if backup is None:
        source = attrs.evolve(source, cluster_id=_cluster_at_first_slot(listing, archive))
    route = ArchiveResolver(listing, source.cluster_id, source.began_after, time_ms).resolve()
    return _continued(source, route)


def _cluster_at_first_slot(listing: ArchiveListing, archive: Path) -> str:
    """Return the id of the cluster whose slot 1 begins the archive. Raise an error if the archive lacks that slot."""
    first = listing.segments[0].facts if listing.segments else None
    if first is not None and first.first_slot == 1:
        return first.cluster_id
    for flaw in listing.unreadable:
        if flaw.first_slot == 1:
            raise flaw.error
    start = f"begins at slot {first.first_slot:,}" if first else "is empty"
    raise Refused(f"the archive {archive} {start}; add --backup with a backup that it continues.")


def _continued(source: ReplaySource, route: Route) -> ReplaySource:
    """Return ``source`` with the slots of ``route``, up to the first new chain that has no digest to confirm it.

    Say that an archiver began new chains after slots 20 and 50, and that the last digest is at slot 30. The slots then
    end at 50. The chain after slot 20 goes into ``doubts``, because it would explain a mismatch at slot 30.
    """
    doubts = {}
    for join in route.joins:
        if not has_digest_after(route, join):
            route = attrs.evolve(route, last_slot=join, gap=describe_doubt(route, join), obstacle=None)
            break
        doubts[join] = describe_doubt(route, join)
    # A route that ends at a fork ends inside its last segment, which is then left out.
    segments = tuple(one for one in route.segments if one.facts.last_slot <= route.last_slot)
    digests = {slot: digest for slot, digest in route.digests.items() if slot <= route.last_slot}
    return attrs.evolve(
        source,
        segments=segments,
        digests=digests,
        doubts=doubts,
        gap=route.gap,
        obstacle=route.obstacle,
        warnings=(*route.warnings,),
    )
