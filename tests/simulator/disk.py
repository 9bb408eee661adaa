"""The simulated disk of one node: an in-memory log and the bytes of its write-ahead journal.

The production ``JournaledLogStore`` runs on top of both, and their content survives a crash. A crash can occur before
any step of a write, or tear a journal write. Corruption flips bits in durable records, and the store detects it through
checksums, as in production.

``SimDisk`` tracks what is durable in the log and the journal together, independently of the store under test. The
checkers compare a node's messages and recovered state with that record.
"""

import errno
import math
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import NamedTuple

import msgspec

from replog.errors import Damaged, StorageError, StorageFull
from replog.paxos.ballot import BALLOT_ZERO, NodeId, Slot
from replog.paxos.effects import LogWrite
from replog.paxos.membership import Membership
from replog.paxos.messages import AcceptedSlot
from replog.paxos.recovered_state import RecoveredState
from replog.storage.log.interface import Identity
from replog.storage.log.journal.format import (
    BLOCK_BYTES,
    HEAD,
    SECTOR_BYTES,
    SECTOR_PAYLOAD_BYTES,
    STAMP,
    Ring,
    decode_body,
    decode_header,
    encode_header,
    unframe,
)
from replog.storage.log.journal.store import CHECKPOINT_AGE_S, JournaledLogStore
from replog.storage.log.records import JournalMark
from tests.simulator.memory_log_store import MemoryLogStore


class SimLogStore(MemoryLogStore):
    """An in-memory log store that supports injected corruption and write failures."""

    def __init__(self, cluster: bytes, node: NodeId, incarnation: bytes, membership: Membership) -> None:
        super().__init__(Identity(cluster, node, incarnation, membership))
        self.damaged: set[Slot] = set()
        """The slots that were corrupted and not rewritten since. Only the simulator reads this, never the store."""
        self._is_promise_damaged = False
        self._is_failing = False

    def recover(self) -> RecoveredState:
        """Recover the log at startup. If the promise is corrupt, mark the log untrusted so the node stops voting."""
        if self._is_promise_damaged:
            self.distrust_if("the promise record is damaged")
        return super().recover()

    def write(self, writes: list[LogWrite]) -> None:
        """Implement ``LogStore.write``, failing if ``fail_next_write`` was called."""
        if self._is_failing:
            raise StorageError("the simulated disk failed a write; the node must stop")
        super().write(writes)

    def _apply(self, writes: list[LogWrite]) -> None:
        super()._apply(writes)
        if any(write.promise is not None for write in writes):
            self._is_promise_damaged = False
        self.damaged.difference_update(record.slot for write in writes for record in write.slots)

    def _drop(self, through: Slot) -> None:
        super()._drop(through)
        self.damaged = {slot for slot in self.damaged if slot > through}

    # --- fault injection ---

    def is_intact(self, slot: Slot) -> bool:
        """Return whether ``slot`` is stored, uncorrupted and known to be chosen, so it can be used for catch-up."""
        return slot <= self.chosen_through and slot in self.slots and slot not in self.damaged

    def damage(self, slot: Slot) -> None:
        """Flip a bit in a durable record."""
        if slot in self.slots and slot not in self.damaged:
            self.damaged.add(slot)
            self.slots[slot] = _flipped(self.slots[slot])

    def undamage(self, slot: Slot) -> None:
        """Repair the injected corruption of ``slot`` by flipping its bit back."""
        if slot in self.damaged:
            self.damaged.discard(slot)
            self.slots[slot] = _flipped(self.slots[slot])

    def damage_promise(self) -> None:
        """Corrupt the promise record, so that the node cannot recover the ballot that it promised."""
        self.promise = BALLOT_ZERO
        self._is_promise_damaged = True

    def fail_next_write(self) -> None:
        self._is_failing = True

    def replace(self) -> None:
        """Clear the injected write failure, as when the process restarts on a working device."""
        self._is_failing = False


def _flipped(record: AcceptedSlot) -> AcceptedSlot:
    """Return ``record`` with one bit flipped in its value, or in its checksum if it is empty. Two flips cancel out."""
    if not record.value:
        return msgspec.structs.replace(record, crc=record.crc ^ 1)
    return msgspec.structs.replace(record, value=bytes([record.value[0] ^ 1]) + record.value[1:])


JOURNAL_BYTES_SMALL = 2**16
"""A journal size that allows records of two blocks and needs a checkpoint after every second record."""
JOURNAL_BYTES_LARGE = 2**18
NO_SPACE_RATE = 0.05
"""The probability that creating a journal fails for lack of disk space."""


class SimDisk(SimLogStore):
    """One node's disk. Its inherited attributes show the durable data: the log, overlaid with the journal.

    Args:
        random: Decides where writes are torn and which bits flip.
        journal_bytes: The size of the journal's ring buffer, if a journal is created.
    """

    def __init__(
        self,
        cluster: bytes,
        node: NodeId,
        incarnation: bytes,
        membership: Membership,
        *,
        random: Random,
        journal_bytes: int = JOURNAL_BYTES_SMALL,
    ) -> None:
        super().__init__(cluster, node, incarnation, membership)
        self.random = random
        self.log = _Log(self)
        self.file = _JournalFile(self, journal_bytes)
        self.has_failed = False
        """Whether a write step has failed or lost power since the last call to ``replace``."""
        self.is_set_back = False
        """Whether the disk was rolled back to an older copy."""
        self._durable: list[LogWrite] = []
        self._steps_left = math.inf

    def open(
        self, *, is_journaled: bool, clock: Callable[[], float], checkpoint_age_s: float = CHECKPOINT_AGE_S
    ) -> JournaledLogStore:
        """Open the log store as a starting process does. Raise ``StorageError`` if the disk fails."""
        self.log.begin_anew()
        return JournaledLogStore(
            self.log, self.file, is_wanted=is_journaled, clock=clock, checkpoint_age_s=checkpoint_age_s
        )

    def emptied(self, incarnation: bytes) -> SimDisk:
        """Return an empty disk of the same size for the same node, with ``incarnation`` as its data directory id."""
        cluster = self.identity.cluster
        membership = self.identity.membership
        size = self.file.size_bytes
        return SimDisk(cluster, self.identity.node, incarnation, membership, random=self.random, journal_bytes=size)

    def follow_log(self) -> None:
        """Reset the checkers' view of what is durable to the log's content, after a restart replays the journal."""
        log = self.log
        self.promise = log.promise
        self.membership = log.membership
        self.distrust = log.distrust
        self.slots = dict(log.slots)
        self.damaged = set(log.damaged)
        self.chosen_through = log.chosen_through
        self.compacted_through = log.compacted_through
        self._durable.clear()

    def take_durable(self) -> list[LogWrite]:
        """Return the writes that became durable since the previous call, in order."""
        durable, self._durable = self._durable, []
        return durable

    # --- the steps of a write ---

    def cut_after(self, steps: float) -> None:
        """Schedule a power loss: ``steps`` more disk writes succeed, and the next one is lost or torn."""
        self._steps_left = steps

    def step(self) -> None:
        """Begin one durable write step. Raise ``StorageError`` if the disk has failed or lost power."""
        if self._is_failing or self._steps_left <= 0:
            self.has_failed = True
            raise StorageError("the simulated disk failed a write; the node must stop")
        self._steps_left -= 1

    def power_on(self) -> None:
        """Restore power, and clear a write failure that has already occurred."""
        self._steps_left = math.inf
        if self.has_failed:
            self.replace()

    def replace(self) -> None:
        """Simulate replacing a failed device: writes succeed again, and the stored data is kept."""
        super().replace()
        self.has_failed = False

    def on_durable(self, writes: list[LogWrite]) -> None:
        """Record that ``writes`` are durable in the log or the journal."""
        self._apply(writes)
        self._durable += writes

    def on_dropped(self, through: Slot, membership: Membership) -> None:
        """Record that the log was compacted up to and including ``through``."""
        self._drop(through)
        self._follow(membership)

    # --- fault injection ---

    def write(self, writes: list[LogWrite]) -> None:
        """Write directly to the log, bypassing the journal. Call this only while the process is down."""
        self.log.write(writes)

    def is_repairable(self, slot: Slot) -> bool:
        """Return whether the log holds ``slot`` intact and chosen, with no newer record for it in the journal."""
        return self.is_intact(slot) and slot <= self.log.chosen_through and slot not in self.file.slots

    def damage(self, slot: Slot) -> None:
        """Flip a bit in the newest record of ``slot``. If that is in the journal, the process must be down."""
        place = self.file.slots.get(slot)
        if place is None:
            self.log.damage(slot)
            super().damage(slot)
        else:
            self.file.damage(place)

    def undamage(self, slot: Slot) -> None:
        """Repair the injected corruption of a log record by flipping its bit back."""
        self.log.undamage(slot)
        super().undamage(slot)

    def damage_promise(self) -> None:
        """Corrupt the newest promise record, in the log or in the journal."""
        if self.file.promise is None:
            self.log.damage_promise()
            super().damage_promise()
        else:
            self.file.damage(self.file.promise)


class _Log(SimLogStore):
    """The log behind the journal. Each transaction is one write step, and free space can be limited."""

    def __init__(self, disk: SimDisk) -> None:
        identity: Identity = disk.identity
        super().__init__(identity.cluster, identity.node, identity.incarnation, identity.membership)
        self._disk = disk
        self.slots_free = math.inf
        """The number of additional records that fit on the disk. Compaction increases it."""

    def reserve(self, records: list[AcceptedSlot], *, append_above: Slot) -> bool:
        """Reserve space for ``records`` and return whether they fit. Reservations are never released."""
        self.failure.refuse()
        if self.slots_free < max(1, len(records)):
            return False
        self.slots_free -= len(records)
        return True

    def commit(self, writes: list[LogWrite], mark: JournalMark) -> None:
        """Checkpoint journaled writes into the log in one write step."""
        self._step()
        super().commit(writes, mark)
        self._disk.file.on_covered()

    def write(self, writes: list[LogWrite]) -> None:
        """Implement ``LogStore.write``. A write that contains only a promise succeeds even on a full disk."""
        count = sum([len(write.slots) for write in writes])
        if count > self.slots_free:
            raise StorageFull("the simulated log's disk is full; nothing was written")
        self._step()
        self.slots_free -= count
        super().write(writes)
        self._disk.on_durable(writes)

    def compact(self, through: Slot, *, slots_max: int) -> Slot:
        """Implement ``LogStore.compact``, freeing the space of the removed records."""
        before = self.compacted_through
        if through > before:
            self._step()
            self.slots_free += super().compact(through, slots_max=slots_max) - before
            self._disk.on_dropped(self.compacted_through, self.membership)
        return self.compacted_through

    def install_floor(self, through: Slot, membership: Membership) -> None:
        """Compact the log up to slot ``through``, as after a snapshot install, in one disk write that can fail."""
        self._step()
        super().install_floor(through, membership)
        self._disk.on_dropped(self.compacted_through, self.membership)

    def _step(self) -> None:
        self.failure.refuse()
        try:
            self._disk.step()
        except StorageError as error:
            raise self.failure.of(Path(f"log of n{self.identity.node}"), error) from error


class _RecordLocation(NamedTuple):
    """The location of a journal record that has not been checkpointed yet."""

    offset: int
    body_bytes: int


class _JournalFile:
    """An in-memory ``JournalFile`` that supports torn writes and bit flips."""

    def __init__(self, disk: SimDisk, size_bytes: int) -> None:
        self.path = Path(f"journal of n{disk.identity.node}")
        self.records_pending = 0
        """The number of records written since the last journal checkpoint."""
        self.slots: dict[Slot, _RecordLocation] = {}
        """For each slot, the newest record since the last checkpoint that contains it."""
        self.promise: _RecordLocation | None = None
        """The newest record since the last checkpoint that contains a promise."""
        self.times_torn = self.times_damaged = 0
        self._disk = disk
        self.size_bytes = size_bytes
        self._data = bytearray()

    def settle(self) -> None:
        """Do nothing, because the simulated file has no cache to sync."""

    def read(self, owner: Identity) -> tuple[Ring, bytes]:
        """Return the journal's header and content. Raise ``Damaged`` if the file is missing."""
        if not self._data:
            raise Damaged("the journal file is missing")
        return decode_header(bytes(self._data[:BLOCK_BYTES]), owner), bytes(self._data)

    def create(self, owner: Identity) -> Ring | None:
        """Create the journal. Return None if the disk has no space for it, even though slots may still fit."""
        if self._disk.log.slots_free < math.inf or self._disk.random.random() < NO_SPACE_RATE:
            return None
        ring = Ring(self._disk.random.randbytes(16), self.size_bytes, is_stamped=True)
        self._data = bytearray(encode_header(ring, owner) + ring.with_blank_stamps(bytes(ring.size_bytes)))
        return ring

    def begin(self) -> None:
        """Do nothing, because the simulated file needs no preparation for writing."""

    def write(self, data: bytes, offset: int) -> None:
        """Write one record durably. A failed write persists a random subset of its sectors, but never all of them."""
        try:
            self._disk.step()
        except StorageError as error:
            self._tear(data, offset)
            raise OSError(errno.EIO, str(error)) from error
        self._data[offset : offset + len(data)] = data
        body, _crc = unframe(data)
        if not body:  # old records were erased
            return
        writes = decode_body(body)
        self._disk.on_durable(writes)
        self.records_pending += 1
        place = _RecordLocation(offset, len(body))
        self.slots.update({record.slot: place for write in writes for record in write.slots})
        if any(write.promise is not None for write in writes):
            self.promise = place

    def on_covered(self) -> None:
        """Record that a checkpoint has copied all journal records to the log."""
        self.records_pending = 0
        self.slots.clear()
        self.promise = None

    def _tear(self, data: bytes, offset: int) -> None:
        random = self._disk.random
        sectors = range(len(data) // SECTOR_BYTES)
        written = random.sample(sectors, random.randrange(len(sectors)))
        self.times_torn += bool(written)
        for sector in written:
            start = sector * SECTOR_BYTES
            self._data[offset + start : offset + start + SECTOR_BYTES] = data[start : start + SECTOR_BYTES]

    def is_in_place(self) -> bool:
        """Return True, because nothing deletes the simulated file while it is open."""
        return True

    def remove(self) -> None:
        """Delete the journal."""
        self._data = bytearray()

    def close(self) -> None:
        """Do nothing, because the simulated file holds no resources."""

    def damage(self, place: _RecordLocation) -> None:
        """Flip a random bit in the header or body of the record at ``place``."""
        random = self._disk.random
        self.times_damaged += 1
        sector, byte = divmod(random.randrange(HEAD.size + place.body_bytes), SECTOR_PAYLOAD_BYTES)
        offset = place.offset + sector * SECTOR_BYTES + STAMP.size + byte
        self._data[offset] ^= 1 << random.randrange(8)
