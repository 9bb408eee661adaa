"""An in-memory log store for the simulator and tests, with the same contract as the LMDB store.

A write counts as durable when ``write`` returns: a later ``recover`` finds it. Every read verifies checksums, and a
journal can be put in front of the store, as in production.
"""

import math

from crc32c import crc32c

from replog.errors import Damaged
from replog.paxos.ballot import BALLOT_ZERO, BEFORE_LOG, Ballot, Slot
from replog.paxos.effects import LogWrite
from replog.paxos.membership import Membership
from replog.paxos.messages import AcceptedSlot
from replog.paxos.recovered_state import RecoveredState
from replog.storage.files.fail_stop import Failure
from replog.storage.log.interface import Identity
from replog.storage.log.records import JournalMark, Position


class MemoryLogStore:
    """An in-memory implementation of ``LogStore`` and ``BackingLog``."""

    def __init__(self, identity: Identity) -> None:
        self.identity = identity
        self.promise: Ballot = BALLOT_ZERO
        self.slots: dict[Slot, AcceptedSlot] = {}
        self.chosen_through = BEFORE_LOG
        self.compacted_through = BEFORE_LOG
        self.last_slot = BEFORE_LOG
        """The highest slot that ever had a record."""
        self.membership = identity.membership
        self.journal = JournalMark()
        """The journal position stored with the last checkpoint."""
        self.failure = Failure()
        self.lack = ""
        self.distrust = ""
        """Why the node must abstain; empty if it may vote. Once set, it is permanent."""

    def begin_anew(self) -> None:
        """Clear the write failure flag, to simulate a process restart."""
        self.failure = Failure()

    # --- recovery and reading ---

    def recover(self) -> RecoveredState:
        """Load and verify the stored Paxos state."""
        unchosen = [record for slot, record in sorted(self.slots.items()) if slot > self.chosen_through]
        accepted = [record for record in unchosen if _is_sound(record)]
        highest = max((record.ballot for record in accepted), default=BALLOT_ZERO)
        if len(accepted) < len(unchosen):
            slot = next(record.slot for record in unchosen if not _is_sound(record))
            self.distrust_if(f"the accepted value of slot {slot} is corrupt and not known to be chosen")
        if highest > self.promise:
            self.distrust_if(f"a value accepted at ballot {highest} is above the promise {self.promise}")
            self.promise = highest
        return RecoveredState(
            self.promise,
            self.chosen_through,
            self.compacted_through,
            tuple(accepted),
            tuple(self._damaged(self.compacted_through + 1, self.chosen_through)),
            self.distrust,
            self.membership,
        )

    def distrust_if(self, reason: str) -> None:
        """Record why this node must stop voting, unless a reason is already set."""
        self.distrust = self.distrust or reason

    def read(self, from_slot: Slot, through: Slot, *, slots_max: int, bytes_max: int) -> list[AcceptedSlot]:
        """Read a range of slots, stopping at a limit or before a missing or corrupt slot."""
        found: list[AcceptedSlot] = []
        size = 0
        for number in range(from_slot, min(through, from_slot + slots_max - 1) + 1):
            record = self.slots.get(Slot(number))
            if record is None or not _is_sound(record):
                break
            size += len(record.value)
            if found and size > bytes_max:
                break
            found.append(record)
        if not found and self.compacted_through < from_slot <= through and self._is_unreadable(from_slot):
            raise Damaged(f"slot {from_slot} is corrupt")
        return found

    def _is_unreadable(self, slot: Slot) -> bool:
        """Return whether a slot that could not be read counts as corrupt: it has a record, or it is chosen."""
        return slot in self.slots or slot <= self.chosen_through

    def scrub(self, from_slot: Slot, *, slots_max: int) -> tuple[Slot, list[Slot]]:
        """Verify a bounded number of chosen slots. Return the next slot to check and the corrupt slots."""
        first = max(from_slot, self.compacted_through + 1)
        last = min(first + slots_max - 1, self.chosen_through)
        return (Slot(last + 1), self._damaged(first, last)) if first <= last else (Slot(1), [])

    def _damaged(self, first: int, last: int) -> list[Slot]:
        """Return the chosen slots in ``first..last`` that are corrupt or missing."""
        slots = map(Slot, range(first, last + 1))
        return [slot for slot in slots if slot not in self.slots or not _is_sound(self.slots[slot])]

    # --- writing ---

    def write(self, writes: list[LogWrite]) -> None:
        """Apply ``writes`` in order, atomically and durably."""
        self._apply(writes)

    def _apply(self, writes: list[LogWrite]) -> None:
        for write in writes:
            if write.promise is not None:
                self.promise = write.promise
            for record in write.slots:
                if record.slot > self.compacted_through:
                    self.slots[record.slot] = record
                    self.last_slot = max(self.last_slot, record.slot)
            if write.chosen_through is not None:
                self.chosen_through = max(self.chosen_through, write.chosen_through)
            if write.membership is not None:
                self._follow(write.membership)

    def _follow(self, membership: Membership) -> None:
        if membership.version > self.membership.version:
            self.membership = membership

    def reserve(self, records: list[AcceptedSlot], *, append_above: Slot) -> bool:
        """Return True, because the in-memory log never runs out of space."""
        return True

    def commit(self, writes: list[LogWrite], mark: JournalMark) -> None:
        """Apply ``writes`` as a checkpoint, and store ``mark``, the journal position that the checkpoint reaches."""
        self._apply(writes)
        self.journal = mark

    @property
    def position(self) -> Position:
        """How far the log is written, chosen and compacted. The fields that only LMDB needs are not filled in."""
        return Position(
            chosen_through=self.chosen_through,
            compacted_through=self.compacted_through,
            last_slot=self.last_slot,
            journal=self.journal,
        )

    def install_floor(self, through: Slot, membership: Membership) -> None:
        """Delete the slots up to ``through`` after a snapshot install, and store a newer membership."""
        self._drop(max(through, self.compacted_through))
        self._follow(membership)

    def compaction_target(self, through: Slot, *, retained_slots: int, retained_bytes: int) -> Slot:
        """Return the slot to compact through, keeping ``retained_slots``. ``retained_bytes`` is ignored."""
        return max(self.compacted_through, Slot(through - retained_slots))

    def compact(self, through: Slot, *, slots_max: int) -> Slot:
        """Delete at most ``slots_max`` slots up to ``through``, and return the new compaction point."""
        self._drop(Slot(max(self.compacted_through, min(through, self.compacted_through + slots_max))))
        return self.compacted_through

    def _drop(self, through: Slot) -> None:
        for number in range(self.compacted_through + 1, through + 1):
            self.slots.pop(Slot(number), None)
        self.compacted_through = through
        self.chosen_through = max(self.chosen_through, through)  # only chosen slots are compacted

    def abstain(self, reason: str) -> None:
        """Durably record that this node must not vote, and why."""
        self.distrust_if(reason)

    checkpoint_at_s = math.inf
    """A checkpoint is never due, because this store has no journal of its own."""

    def checkpoint(self) -> None:
        """Do nothing, because this store has no journal to checkpoint."""

    def check_journal(self) -> None:
        """Do nothing, because this store has no journal."""

    def finish(self) -> None:
        """Do nothing, because this store has no journal to checkpoint at shutdown."""

    # --- disk space and shutdown ---

    def is_nearly_full(self) -> bool:
        """Return False, because the in-memory log never runs out of space."""
        return False

    def is_exhausted(self) -> bool:
        """Return False, because the in-memory log never runs out of space."""
        return False

    @property
    def long_reader(self) -> None:
        """Always None, because this store has no file."""

    def shrink_file(self, *, is_erasing: bool = False) -> bool:
        """Return False, because this store has no file."""
        return False

    def is_short(self) -> bool:
        """Return whether space is low enough to compact early. For the in-memory log this equals ``is_nearly_full``."""
        return self.is_nearly_full()

    @property
    def file_bytes(self) -> int:
        """The total size of the stored values."""
        return sum(len(record.value) for record in list(self.slots.values()))

    @property
    def free_bytes(self) -> int:
        """Always 0, because this store has no file."""
        return 0

    def close(self) -> None:
        """Do nothing, because this store holds no resources."""


def _is_sound(record: AcceptedSlot) -> bool:
    return crc32c(record.value) == record.crc
