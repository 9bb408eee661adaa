"""What is to be done with the state's disk next: flushes, snapshots for peers and from them, the scrub. No I/O.

One job at a time, because all of them are one file's. Who performs it (``jobs``), in a thread or in simulated time,
tells the driver how it ended (``StateJobDone``). A state machine never waits for any of this.

It decides neither when a transfer is needed (the core does) nor what is applied.

Never: perform a job; begin a flush between a received state and the floor that follows it.
"""

from __future__ import annotations

import math
from collections import deque
from typing import Any, Protocol

import crc32c
import msgspec

from replog.apply.applier import Applier
from replog.apply.metadata import Safe
from replog.apply.submissions import CloseSession
from replog.errors import AddressSpaceFull, Damaged, Lacking, StorageFull
from replog.node.clients.registry import Clients
from replog.node.event_log import EventLog
from replog.node.interface.jobs import (
    Asked,
    BeginInstall,
    Flush,
    Job,
    OpenSnapshot,
    PrepareInstall,
    ReadChunk,
    Scrub,
    StoreChunk,
    asker_name,
)
from replog.node.settings import NodeOptions
from replog.paxos.ballot import NodeId, Slot
from replog.paxos.effects import ReceivedChunk, SendChunk
from replog.paxos.messages import SnapshotChunk
from replog.paxos.replica import Replica
from replog.paxos.shared.outbox import Size
from replog.paxos.shared.peers import GUESTS_MAX
from replog.storage.state.interface import StateSnapshot, StateStore
from replog.wire.client_messages import StatePiece

from .log_retention import LogRetention
from .open_snapshots import OpenSnapshots
from .snapshot_requests import SAVERS_MAX, SnapshotRequests
from .witnesses import floor_chunk


class Moment(Protocol):
    """``time_ms`` is the wall clock of this turn."""

    time_ms: int


class Owner(Protocol):
    """What the jobs lead to; the driver."""

    replica: Replica
    clients: Clients
    now_s: float

    @property
    def times(self) -> Moment: ...

    @property
    def applier(self) -> Applier: ...

    def send_chunk(self, target: NodeId, chunk: SnapshotChunk) -> None: ...

    def on_flush_begun(self) -> None: ...

    def shorten_log(self) -> None: ...

    def on_chunk_stored(self, snapshot: bytes, position: int) -> None: ...

    def on_install_skipped(self) -> None: ...

    def on_swapped(self, applied_through: Slot) -> None:
        """A received state is durably in place of the one that was."""


class StateJobs:
    """Which job comes next, and what follows from one that is done."""

    def __init__(self, store: StateStore, options: NodeOptions, owner: Owner, now_s: float, log: EventLog) -> None:
        self._store = store
        self._options = options
        self._owner = owner
        self._log = log
        self._job: Job | None = None
        """Under way."""
        self._next: Job | None = None
        """What has to follow the last one, before anything else."""
        self._snapshots = OpenSnapshots(owner.replica, options.image_idle_max_s)
        self._catching_up = LogRetention(owner.replica, options.image_idle_max_s)
        self._askers = SnapshotRequests()
        self._chunks: deque[ReceivedChunk] = deque()
        self._chunk_at_s = now_s
        """When the next chunk may be stored: later than now while there is no room."""
        self._flush_at_s = now_s + options.flush_interval_s
        self._scrub_at_s = now_s + options.scrub_interval_s
        self._flush_after_s = options.flush_interval_s  # from one that is done to the next
        self._scrub_place = b""
        self._is_flush_unfinished = False
        """Whether something was set aside, and is not durable yet."""
        self.is_installing = False
        """From the last chunk of a snapshot until the log's floor has followed; no slot and no flush begins."""
        self.is_full = False
        self.is_address_space_full = False
        """Whether it is that, where ``is_full``, and not the disk."""
        self.flushes = 0
        self.chunks_sent = 0
        self.chunks_stored = 0

    # --- what is asked ---

    @property
    def has_state(self) -> bool:
        """Whether there is one to read: a witness keeps none."""
        return not self._owner.applier.is_bare

    def is_open(self, closing: CloseSession) -> bool | None:
        """Whether the session is there that is to be ended; None: this state does not know."""
        return self._owner.applier.is_open(closing.session, closing.key)

    def send(self, asked: Asked) -> None:
        """Somebody wants a chunk. A witness has none, and is only told where its log goes on; so is one that does not
        know yet that it was removed. Of who keeps a state nobody may take it, removed or not: it may be the last."""
        replica = self._owner.replica
        if not self.has_state:
            return
        if not isinstance(asked, SendChunk) or not (asked.is_witness or asked.target in replica.standing.witnesses):
            self._askers.add(asked)
        elif (chunk := floor_chunk(replica, self._store, asked.target, self._owner.applier.log_time_ms)) is not None:
            self._owner.send_chunk(asked.target, chunk)

    def note_safe(self, safe: Safe) -> None:
        """Remembered with the next flush. A backup was done just now: whoever made it may have another date."""
        told_at_ms = self._owner.times.time_ms if safe.backup_time_ms else 0
        self._owner.applier.note_safe(Safe(told_at_ms, safe.archived_through))

    @property
    def backup_time_ms(self) -> int:
        """When the last good backup was done; 0: nobody knows. A time ahead was noted by a clock that was wrong."""
        noted_ms = self._owner.applier.safe.backup_time_ms
        return noted_ms if noted_ms <= self._owner.times.time_ms else 0

    def store(self, chunk: ReceivedChunk) -> None:
        """The core asks for one chunk at a time, so nothing piles up here."""
        self._chunks.append(chunk)

    def sizes(self) -> list[Size]:
        askers_max = len(self._owner.replica.membership.members) + GUESTS_MAX + SAVERS_MAX
        return [
            Size("chunks to store", len(self._chunks), 1),
            Size("askers that wait for a chunk", len(self._askers.waiting), askers_max),
        ]

    def is_behind(self) -> bool:
        """Whether applying must wait for a flush, which then begins as soon as it can.

        It bounds what a restart applies again and what is held in memory: twice this many keys, with those that an
        earlier flush is writing.
        """
        if self._owner.applier.unflushed_keys < self._options.unflushed_keys_max:
            return False
        if not self.is_full:
            self._flush_at_s = 0.0
        return True

    def stop(self) -> None:
        """The node is about to stop: what is still applied does not wait for an interval to be flushed."""
        self._flush_at_s = self._flush_after_s = 0.0

    def unneeded_through(self, through: Slot, now_s: float) -> Slot:
        """Of a log that may go up to ``through``, what no node needs that fetches the state or goes on from it."""
        return min(self._snapshots.fetched_through(through, now_s), self._catching_up.held_through(through, now_s))

    @property
    def is_durable(self) -> bool:
        """Whether everything applied is, and nothing is under way."""
        applier = self._owner.applier
        return self._job is None and not self.is_installing and applier.is_flushed

    def on_floor_installed(self) -> None:
        self.is_installing = False

    # --- the next one ---

    def next_job(self, now_s: float) -> Job | None:
        """What to perform now; None while one is under way, or when there is nothing to do."""
        if self._job is not None:
            return None
        if self._next is None:
            self._job = None if self.is_installing else self._chosen(now_s)
        elif now_s >= self._chunk_at_s:
            self._job, self._next = self._next, None
        return self._job

    def _chosen(self, now_s: float) -> Job | None:
        if now_s >= self._flush_at_s:
            if not self._askers.waiting:
                self._snapshots.close_idle(now_s)
            if self.set_aside():
                return Flush()
            if not self._owner.applier.is_inside_slot:  # else it stays due
                self._flush_at_s = now_s + self._options.flush_interval_s
                self._owner.shorten_log()  # others may need less of it by now
        if self._chunks and now_s >= self._chunk_at_s:
            chunk = self._chunks[0]
            return BeginInstall(chunk) if chunk.position == 0 else StoreChunk(chunk)
        if self._askers.waiting and (self._snapshots.are_harmless or not (self.is_full and self._is_flush_unfinished)):
            return self._sending(self._askers.take(), now_s)
        if now_s >= self._scrub_at_s:
            return Scrub(self._scrub_place)
        return None

    def set_aside(self) -> bool:
        """Begin a flush that is due, between two slots; whether there is one to perform as soon as the disk is free."""
        applier, is_due = self._owner.applier, self._owner.now_s >= self._flush_at_s and not self.is_installing
        if is_due and not (self._is_flush_unfinished or applier.is_flushed) and applier.begin_flush():
            self._is_flush_unfinished = True
            self._owner.on_flush_begun()
        return self._is_flush_unfinished

    def _sending(self, asked: Asked, now_s: float) -> Job:
        """Whose own snapshot is gone begins again."""
        snapshot = self._snapshots.find(asked, self._store.durable_through, now_s)
        if snapshot is None:
            return OpenSnapshot(asked)
        position = asked.position if snapshot.name == asked.snapshot else 0
        return ReadChunk(snapshot, asked.target, position, self._options.state_piece_bytes)

    def deadline_s(self) -> float:
        """When ``next_job`` may have something that nobody asked for."""
        if self._job is not None:
            return math.inf
        if self._next is not None:
            return self._chunk_at_s
        if self.is_installing:
            return math.inf
        at_s = self._flush_at_s if self._flush_at_s < self._scrub_at_s else self._scrub_at_s
        return min(at_s, self._chunk_at_s) if self._chunks else at_s

    # --- one is done ---

    def on_done(self, job: Job, result: Any, error: Exception | None, now_s: float) -> None:
        """Raises ``error``, unless it is one that passes."""
        assert job is self._job or job == self._job, (job, self._job)
        self._job = None
        if isinstance(error, Damaged) and isinstance(job, PrepareInstall):
            self._on_damaged_snapshot(job.chunk, error)
            return
        if isinstance(error, Lacking) and not isinstance(job, Flush):
            self._on_lacking(job, error, now_s)
            return
        if isinstance(error, StorageFull | AddressSpaceFull):
            self._on_full(job, error, now_s)
            return
        if error is not None:
            raise error
        match job:
            case Flush():
                self._on_flushed(now_s)
            case Scrub():
                self._on_scrubbed(result, now_s)
            case OpenSnapshot(asked):
                self._on_opened(result, asked, now_s)
            case ReadChunk():
                self._on_read(job, *result)
            case BeginInstall(chunk):
                self._on_begun(chunk, result)
            case StoreChunk(chunk):
                self._on_stored(chunk)
            case PrepareInstall(chunk):
                self._swap(chunk)

    def _on_full(self, job: Job, error: StorageFull | AddressSpaceFull, now_s: float) -> None:
        """Nothing was written; it is tried again, whatever it was."""
        is_address_space = isinstance(error, AddressSpaceFull)
        if not self.is_full:
            self._log.warning("address_space_full" if is_address_space else "state_disk_full", reason=str(error))
        self.is_full, self.is_address_space_full = True, is_address_space
        if isinstance(job, Flush):
            self._snapshots.make_room(now_s)
            self._flush_at_s = now_s + self._options.flush_interval_s
            return
        self._chunk_at_s = now_s + self._options.storage_check_interval_s
        if isinstance(job, PrepareInstall):
            self._next = job

    def _on_lacking(self, job: Job, error: Lacking, now_s: float) -> None:
        """A descriptor or memory, for the moment: what was asked is done later, or asked again by the peer."""
        self._log.warning("state_job_put_off", job=type(job).__name__, reason=str(error))
        self._chunk_at_s = self._scrub_at_s = now_s + self._options.storage_check_interval_s
        if isinstance(job, PrepareInstall):
            self._next = job

    def _on_flushed(self, now_s: float) -> None:
        self.is_full = self._is_flush_unfinished = self._snapshots.are_harmless = False
        self._flush_at_s = now_s + self._flush_after_s
        self._owner.applier.end_flush()
        self.flushes += 1
        self._owner.shorten_log()

    def _on_scrubbed(self, found: tuple[bytes, list[Damaged]], now_s: float) -> None:
        """Raises ``Damaged``: a damaged state must not be computed with."""
        self._scrub_place, damaged = found
        self._scrub_at_s = now_s + self._options.scrub_interval_s
        if damaged:
            raise damaged[0]

    # --- a snapshot for a peer, or for a backup ---

    def _on_opened(self, snapshot: StateSnapshot, asked: Asked, now_s: float) -> None:
        self._snapshots.add(snapshot, asked, now_s)
        self._log.info("state_image_opened", target=asker_name(asked.target), slot=snapshot.applied_through)
        if snapshot.name != asked.snapshot:  # else the same one was let go of and is open again: it goes on there
            asked = msgspec.structs.replace(asked, snapshot=snapshot.name, position=0)
        self._askers.give_back(asked)

    def _on_read(self, job: ReadChunk, data: bytes, is_last: bool) -> None:
        snapshot, position, target = job.snapshot, job.position, job.target
        name, through = snapshot.name, snapshot.applied_through
        if not (data or is_last):
            self._askers.put_off(target, name, position)
            return
        self.chunks_sent += 1
        self._snapshots.on_sent(name, target)
        if isinstance(target, int):
            self._owner.send_chunk(target, SnapshotChunk(name, through, position, crc32c.crc32c(data), is_last, data))
            if is_last:
                self._catching_up.on_state_sent(target, through, self._owner.now_s)
        else:
            self._owner.clients.say(target, StatePiece(name, through, position, is_last, data), len(data))

    def close(self) -> None:
        """No job is under way any more, and none will be."""
        self._snapshots.close()

    # --- a snapshot from a peer ---

    def _on_begun(self, chunk: ReceivedChunk, received_bytes: int) -> None:
        if received_bytes > len(chunk.data) and not chunk.is_last:
            self._chunks.popleft()
            self._owner.on_chunk_stored(chunk.snapshot, received_bytes)  # a transfer that was cut goes on
        else:
            self._next = StoreChunk(chunk)

    def _on_stored(self, chunk: ReceivedChunk) -> None:
        self.is_full = False
        self._chunks.popleft()
        self.chunks_stored += 1
        if not chunk.is_last:
            self._owner.on_chunk_stored(chunk.snapshot, chunk.position + len(chunk.data))
        elif chunk.applied_through <= self._owner.applier.applied_through:
            self._owner.on_install_skipped()
        else:
            self._snapshots.close()
            self.is_installing = True
            self._next = PrepareInstall(chunk)

    def _on_damaged_snapshot(self, chunk: ReceivedChunk, error: Damaged) -> None:
        """It is asked for again from its beginning; the store has let go of what it had."""
        self._log.warning("state_image_damaged", reason=str(error))
        self.is_installing = False
        self._owner.on_chunk_stored(chunk.snapshot, 0)

    def _swap(self, chunk: ReceivedChunk) -> None:
        """The received state takes the place of the old one, in one step that no query can see half done."""
        try:
            self._store.finish_install(chunk.applied_through)
        except Damaged as error:
            self._on_damaged_snapshot(chunk, error)
            return
        self.is_full = self._is_flush_unfinished = self._snapshots.are_harmless = False
        self._owner.on_swapped(chunk.applied_through)
