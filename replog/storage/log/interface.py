"""The protocols of a log store. Production uses LMDB; the simulator and tests use memory.

All methods are synchronous, and the node decides which thread calls them. One set of contract tests runs against every
implementation (``tests/unit/storage``).
"""

from typing import Protocol

import msgspec

from replog.paxos.ballot import NodeId, Slot
from replog.paxos.effects import LogWrite
from replog.paxos.membership import Membership
from replog.paxos.messages import AcceptedSlot
from replog.paxos.recovered_state import RecoveredState
lazy from replog.storage.lmdb.long_readers import LongReader


class Identity(msgspec.Struct, frozen=True):
    """The cluster and node that a data directory belongs to. Written once, when the directory is formatted.

    Attributes:
        cluster: The 16-byte cluster id, equal on all members.
        node: The id of the node.
        incarnation: The directory's id: 16 random bytes, generated each time a directory is formatted (P9).
        membership: The cluster's initial members.
        founding_version: The cluster version at which the node founds the cluster if its log is empty. 0 if the
            directory was formatted for an existing cluster or by release 0.1.
    """

    cluster: bytes
    node: NodeId
    incarnation: bytes
    membership: Membership
    founding_version: int = 0


class DurableLog(Protocol):
    """Stable storage for a Paxos acceptor. ``write`` returns only after the data is durable (P1)."""

    identity: Identity

    def recover(self) -> RecoveredState:
        """Load the stored Paxos state. Call this once, before any other method."""

    def write(self, writes: list[LogWrite]) -> None:
        """Apply ``writes`` in order, atomically and durably. A membership is stored only if its version is newer.

        Raises:
            StorageFull: The disk is full. Nothing was written, and the call may be retried.
            StorageError: The write failed with an unknown outcome. The process must exit.
        """

    def read(self, from_slot: Slot, through: Slot, *, slots_max: int, bytes_max: int) -> list[AcceptedSlot]:
        """Return the records of ``from_slot..through`` in order, within the limits. The first may exceed ``bytes_max``.

        Stops before the first missing or corrupt slot, and raises ``Damaged`` if the very first record is corrupt. Safe
        to call while another thread writes.
        """

    def install_floor(self, through: Slot, membership: Membership) -> None:
        """Delete all slots up to ``through`` after a snapshot was installed, and make that the compaction point.

        Also stores ``membership`` if it is newer than the stored one. Raises ``StorageError``.
        """

    def compaction_target(self, through: Slot, *, retained_slots: int, retained_bytes: int) -> Slot:
        """Return the slot to compact through now, given that compaction is allowed up to ``through``.

        ``retained_slots`` and ``retained_bytes`` specify how much of the compactable log to keep.
        """

    def compact(self, through: Slot, *, slots_max: int) -> Slot:
        """Delete at most ``slots_max`` slots at or below ``through``, and return the new ``compacted_through``.

        Raises ``StorageError``.
        """

    def scrub(self, from_slot: Slot, *, slots_max: int) -> tuple[Slot, list[Slot]]:
        """Verify the checksums of at most ``slots_max`` chosen slots from ``from_slot`` on, without copying values.

        Returns the slot to continue at (1 after the end) and the corrupt slots. Safe to call while another thread
        writes.
        """

    def is_nearly_full(self) -> bool:
        """Return whether space is so low that new commands should be refused. Cheap, and safe from any thread."""

    def is_exhausted(self) -> bool:
        """Return whether even commands that free space should be refused. Cheap, and safe from any thread."""

    @property
    def long_reader(self) -> LongReader | None:
        """The open read transaction that makes the file grow, as of the last check for space; or None."""

    def shrink_file(self, *, is_erasing: bool = False) -> bool:
        """Return the file's free pages to the disk by replacing it. Return False if that would gain too little.

        With ``is_erasing``, the gain does not matter, and no file of the log holds a byte of a deleted slot afterwards.

        Raises:
            StorageFull, Refused: The file cannot be replaced now, and the log is unchanged.
            StorageError: The outcome is unknown. The process must exit.
        """

    def is_short(self) -> bool:
        """Return whether disk space is low enough to compact the slots kept only for lagging nodes and readers.

        This becomes true before ``is_nearly_full``. Cheap, and safe from any thread.
        """

    @property
    def file_bytes(self) -> int:
        """The size of the log on disk, including preallocated space."""

    @property
    def free_bytes(self) -> int:
        """The bytes in the log file that are free for reuse, and that ``shrink_file`` returns to the disk.

        Reads a few pages. The value is only for monitoring, so it is 0 if the read fails.
        """

    def close(self) -> None:
        """Release files and locks, without writing anything."""


class LogStore(DurableLog, Protocol):
    """The log as a node uses it: a ``DurableLog`` that may hold writes in a journal until the next checkpoint."""

    lack: str
    """A warning for the operator if the store runs without its journal; otherwise empty. Set by ``recover``."""

    @property
    def last_slot(self) -> Slot:
        """The highest slot that has had a record, whether chosen or not, and even if the record is corrupt."""

    @property
    def checkpoint_at_s(self) -> float:
        """The ``time.perf_counter`` time at which ``checkpoint`` is due; infinity if none is needed."""

    def checkpoint(self) -> None:
        """Copy the journaled writes into the main store. Only the writing thread may call this.

        Raises ``StorageError``.
        """

    def abstain(self, reason: str) -> None:
        """Durably record that this node must not vote, and why (P9). Raises ``StorageError``."""

    def check_journal(self) -> None:
        """Stop using a journal whose file is gone, and set ``lack``. ``write`` does this too."""

    def finish(self) -> None:
        """Write a final journal checkpoint for a clean shutdown. No write may follow. Raises ``StorageError``."""
