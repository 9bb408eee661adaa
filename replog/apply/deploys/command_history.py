"""The writes and replies of each command in recent slots, kept so that two nodes can find where their results differ.

A node records only while replies are guarded or its code is not in force. Recording keeps references and hashes
nothing; the hashes are computed when a node has lost a comparison.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final, NamedTuple

import msgspec
import xxhash

from replog.apply.execution.command_loop import RECORDED_BYTES_MAX, Outcome, SlotRun, Writes
from replog.apply.outcomes import Replies
from replog.paxos.ballot import Slot
from replog.paxos.messages import COMMAND_HASH_BYTES, COMPARED_COMMANDS_MAX, COMPARED_WRITES_MAX, CommandResult

HISTORY_BYTES_MAX: Final = RECORDED_BYTES_MAX
"""The approximate memory limit of the history. The newest slot is kept unless it exceeds the limit alone."""
_SLOT_BYTES: Final = 1024
_ITEM_BYTES: Final = 256
"""The memory that a slot, and each command or write in it, need in addition to their values."""


class _SlotRecord(NamedTuple):
    writes: dict[int, Writes]
    """The write set of each command that wrote, by offset."""
    payloads: dict[int, bytes]
    outcomes: Sequence[Outcome]
    rejected_offsets: Sequence[int]
    size_bytes: int


class CommandHistory:
    """The results of the commands in recent slots, oldest first."""

    def __init__(self) -> None:
        self._slots: dict[Slot, _SlotRecord] = {}
        self._size_bytes = 0

    def add(self, run: SlotRun, writes: dict[int, Writes]) -> None:
        """Keep the replies and writes of a finished slot, dropping the oldest slots at the memory limit.

        Call this before ``RunningDigest.close`` for the slot.
        """
        if not (run.offset or writes):
            return
        values_bytes = run.replies_bytes + run.uncounted_bytes + run.written_bytes + run.digest.large_bytes
        values_bytes += sum(map(len, run.recorded_payloads.values()))
        size_bytes = _SLOT_BYTES + _ITEM_BYTES * (run.offset + len(run.digest.writes)) + values_bytes
        self._slots[run.slot] = _SlotRecord(
            writes, run.recorded_payloads, run.outcomes, run.rejected_offsets, size_bytes
        )
        self._size_bytes += size_bytes
        while self._size_bytes > HISTORY_BYTES_MAX:
            self._size_bytes -= self._slots.pop(next(iter(self._slots))).size_bytes

    def clear(self) -> None:
        self._slots = {}
        self._size_bytes = 0

    def hashes(self, first: Slot, last: Slot) -> dict[Slot, bytes]:
        """Return the concatenated hashes of the commands of each recorded slot in a range, up to a message's limit."""
        found: dict[Slot, bytes] = {}
        capacity = COMPARED_COMMANDS_MAX
        for slot in self._slots:
            if first <= slot <= last and capacity > 0:
                found[slot] = b"".join(map(_hash_of, self._results(slot)[:capacity]))
                capacity -= max(1, len(found[slot]) // COMMAND_HASH_BYTES)
        return found

    def first_difference(self, theirs: Mapping[Slot, bytes], through: Slot) -> CommandResult | None:
        """Return this node's result for the first command, up to slot ``through``, whose hash in ``theirs`` differs."""
        for slot in sorted(theirs.keys() & self._slots.keys()):
            hashes = theirs[slot] if slot <= through else b""
            starts = range(0, len(hashes), COMMAND_HASH_BYTES)
            for offset, (start, result) in enumerate(zip(starts, self._results(slot), strict=False)):
                if _hash_of(result) != hashes[start : start + COMMAND_HASH_BYTES]:
                    return _summary(slot, offset, *result)
        return None

    def result(self, slot: Slot, offset: int) -> CommandResult | None:
        """Return the result of one command, or None if it is not recorded."""
        results = self._results(slot) if slot in self._slots else []
        return _summary(slot, offset, *results[offset]) if offset < len(results) else None

    def payload(self, slot: Slot, offset: int) -> bytes | None:
        """Return the payload of one call or timer, or None if it is not recorded."""
        return self._slots[slot].payloads.get(offset) if slot in self._slots else None

    def _results(self, slot: Slot) -> list[tuple[bytes | None, Writes]]:
        """Return the reply and the writes at each offset of ``slot``. A failure or rejection has the reply None."""
        record = self._slots[slot]
        replies = dict(_replies(slot, record.outcomes)) | dict.fromkeys(record.rejected_offsets)
        count = max((*replies, *record.writes), default=-1) + 1
        return [(replies.get(offset, b""), record.writes.get(offset, {})) for offset in range(count)]


def _replies(slot: Slot, outcomes: Sequence[Outcome]) -> Iterable[tuple[int, bytes | None]]:
    for _, message, _ in outcomes:
        if isinstance(message, Replies) and message.slot == slot:
            failed = set(message.failed)
            for index, reply in enumerate(message.replies):
                yield message.first_offset + index, None if index in failed else reply


def _hash_of(value: object) -> bytes:
    return xxhash.xxh3_64_digest(msgspec.msgpack.encode(value))


def _summary(slot: Slot, offset: int, reply: bytes | None, writes: Writes) -> CommandResult:
    keys = list(writes)[:COMPARED_WRITES_MAX]
    hashed = {key: b"" if writes[key] is None else _hash_of(writes[key]) for key in keys}
    return CommandResult(slot, offset, b"" if reply is None else _hash_of(reply), hashed)


def describe_difference(own: CommandResult, theirs: CommandResult, name_of: Callable[[bytes], str]) -> str:
    """Say how two results of one command differ. Keys are named; replies and values are not, as they may be secret."""
    if not own.reply or not theirs.reply:
        failed = "failed or was rejected"
        return f"it {failed} here and succeeded there" if theirs.reply else f"it succeeded here and {failed} there"
    found = ["the reply differs"] if own.reply != theirs.reply else []
    keys = [key for key in {**own.writes, **theirs.writes} if own.writes.get(key) != theirs.writes.get(key)]
    if keys:
        here = own.writes.get(keys[0])
        there = theirs.writes.get(keys[0])
        how = "has another value" if here and there else f"is {_action(here)} here and {_action(there)} there"
        if len(keys) > 2:
            more = f" ({len(keys) - 1} more keys differ)"
        elif len(keys) == 2:
            more = " (1 more key differs)"
        else:
            more = ""
        found.append(f"{name_of(keys[0])} {how}{more}")
    if not found and list(own.writes) != list(theirs.writes):
        return "it writes the same keys in another order"
    return " and ".join(found) or f"its writes differ after the first {COMPARED_WRITES_MAX} keys"


def _action(value_hash: bytes | None) -> str:
    if value_hash is None:
        return "not written"
    return "written" if value_hash else "deleted"
