"""A node's record of the results that it has revealed, which outlives its process (V10, V11).

The record is kept in a shared memory map that is never fsynced. It therefore costs no I/O per slot, and survives the
death of the process but not a loss of power. Its checksum covers the id of the boot and of the data directory, so a
record that may be out of date is not accepted.

The record is stored twice. A process that dies while it writes the first copy has not yet revealed the new result, so
the second copy is still true.
"""

from __future__ import annotations

import mmap
import struct
from typing import Final

from xxhash import xxh3_64_digest, xxh3_64_intdigest

from replog.paxos.ballot import BEFORE_LOG, Slot
from replog.paxos.messages import Revealed
from replog.paxos.recovered_state import RecoveredState

_FIELDS: Final = struct.Struct("<QQQ16s")
_COPY_BYTES: Final = _FIELDS.size + 8
RECORD_BYTES: Final = 2 * _COPY_BYTES
EVERY_SLOT: Final = Slot(2**62)


class RevealedRecord:
    """Stores the newest result that may have left this node, and which results the node must hold back.

    ``Revealed`` describes the attributes.

    Args:
        memory: ``RECORD_BYTES`` bytes that hold the record of the previous run, or anything else.
        owner: Identifies the boot and the data directory.
        recovered: The log at startup. Without it, the node is known to have revealed nothing.
        applied_through: The last slot of the stored state.
    """

    def __init__(
        self,
        memory: mmap.mmap | bytearray | None = None,
        owner: bytes = b"",
        recovered: RecoveredState | None = None,
        applied_through: Slot = BEFORE_LOG,
    ) -> None:
        self._memory = bytearray(RECORD_BYTES) if memory is None else memory
        self._seed = xxh3_64_intdigest(owner)
        self.slot = self.unknown_through = self.held_through = BEFORE_LOG
        self.digest = b""
        if not self._read() and recovered is not None:
            self._assume_nothing(recovered, applied_through)
        self._write()

    def _read(self) -> bool:
        for start in (0, _COPY_BYTES):
            copy = bytes(self._memory[start : start + _COPY_BYTES])
            if copy[_FIELDS.size :] == xxh3_64_digest(copy[: _FIELDS.size], self._seed):
                self.slot, self.unknown_through, self.held_through, self.digest = _FIELDS.unpack_from(copy)
                return True
        return False

    def _assume_nothing(self, recovered: RecoveredState, applied_through: Slot) -> None:
        """Start without a record: the node may have revealed any slot of its log.

        A node with nothing to replay may be a new member, which the leader could not ask to hold results back. It holds
        all results back until ``hold`` tells it where the log ends.
        """
        last = recovered.accepted[-1].slot if recovered.accepted else recovered.chosen_through
        self.unknown_through = EVERY_SLOT if recovered.damaged_reason else last
        if last <= applied_through:
            self.held_through = EVERY_SLOT

    def _write(self) -> None:
        fields = _FIELDS.pack(self.slot, self.unknown_through, self.held_through, self.digest)
        self._memory[:_COPY_BYTES] = copy = fields + xxh3_64_digest(fields, self._seed)
        self._memory[_COPY_BYTES:] = copy

    def store(self, slot: Slot, digest: bytes) -> None:
        """Record that the results up to ``slot`` may leave this node. Call this before they do."""
        if slot >= self.slot:
            self.slot = slot
            self.digest = digest
            self._write()

    def hold(self, through: Slot, chosen_through: Slot) -> Revealed:
        """Promise to reveal no new result up to slot ``through`` without a digest certificate. Return the record.

        Args:
            chosen_through: The commit position of a leader that knows this node as a member.
        """
        self.held_through = max(through, chosen_through if self.held_through == EVERY_SLOT else self.held_through)
        self._write()
        return Revealed(self.slot, self.digest, self.unknown_through, through)

    def detach(self) -> None:
        """Stop writing to the shared memory, in a forked child that must not change its parent's record."""
        self._memory = bytearray(RECORD_BYTES)
