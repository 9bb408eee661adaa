"""A node's record of the results that it has revealed or vouched for, which outlives its process (V10, V11, V13).

The record is kept in a shared memory map that is never fsynced. It therefore costs no I/O per slot, and survives the
death of the process but not a loss of power. Its checksum covers the id of the boot and of the data directory, so a
record that may be out of date is not accepted.

Each of its two parts is stored twice. A process that dies while it writes the first copy has not yet revealed the new
result, so the second copy is still true.
"""

from __future__ import annotations

import mmap
import struct
from typing import Any, Final, NamedTuple

from xxhash import xxh3_64_digest, xxh3_64_intdigest

from replog.paxos.ballot import BEFORE_LOG, Slot
from replog.paxos.messages import Revealed
from replog.paxos.recovered_state import RecoveredState

_FIELDS: Final = struct.Struct("<QQQ16s")
_COPY_BYTES: Final = _FIELDS.size + 8
_REVEALED_AT: Final = 0
_VOUCHED_AT: Final = 2 * _COPY_BYTES
"""Where each part begins. Release 0.12 has only the first."""
RECORD_BYTES: Final = 4 * _COPY_BYTES
EVERY_SLOT: Final = Slot(2**62)


class Point(NamedTuple):
    """A slot and the state digest after it."""

    slot: Slot
    digest: bytes


NO_POINT: Final = Point(BEFORE_LOG, b"")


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
        if fields := self._read_part(_REVEALED_AT):
            self.slot, self.unknown_through, self.held_through, self.digest = fields
        elif recovered is not None:
            self._assume_nothing(recovered, applied_through)
        self._write()
        self.vouched = NO_POINT
        """The newest digest that this node has offered to a quorum. Another node may have revealed its results."""
        if fields := self._read_part(_VOUCHED_AT):
            self.vouched = Point(fields[0], fields[-1])

    def _read_part(self, part_at: int) -> tuple[Any, ...] | None:
        """Return the fields of the part's first intact copy, if it has one."""
        for start in (part_at, part_at + _COPY_BYTES):
            copy = bytes(self._memory[start : start + _COPY_BYTES])
            if copy[_FIELDS.size :] == xxh3_64_digest(copy[: _FIELDS.size], self._seed):
                return _FIELDS.unpack_from(copy)
        return None

    def _write_part(self, part_at: int, fields: bytes) -> None:
        copy = fields + xxh3_64_digest(fields, self._seed)
        second_at = part_at + _COPY_BYTES
        self._memory[part_at:second_at] = copy
        self._memory[second_at : second_at + _COPY_BYTES] = copy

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
        self._write_part(_REVEALED_AT, _FIELDS.pack(self.slot, self.unknown_through, self.held_through, self.digest))

    def vouch(self, point: Point) -> None:
        """Record that ``point`` may count towards a quorum. Call this before it does."""
        self.vouched = point
        self._write_part(_VOUCHED_AT, _FIELDS.pack(point.slot, 0, 0, point.digest))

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
