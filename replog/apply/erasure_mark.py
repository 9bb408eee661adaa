"""Applies the ``Erase`` entry, whose slot is the one up to which ``replog compact --erase`` makes deletions final.

The entry deletes the records that no guarantee still needs: the arguments and errors of failed timers, the errors
of rows, and expired idempotency keys. It then counts the records that must stay, and stores the counts in the record
``erasure``. The count is taken at the entry because a record that is deleted later can still be in the erased files.

The entry's own delta names the records that it deletes, so the erasure includes all slots of that delta.
"""

from collections.abc import Container, Iterator
from typing import Final

import msgspec
from msgspec.structs import replace

from replog.paxos.values import submissions_in
lazy from replog.storage.state.interface import StateStore

from .limits import IDEMPOTENCY_EXPIRIES_PER_SLOT_MAX
from .records import Records, read_record
from .sessions.session_table import SessionTable
from .submission_format import Erase
lazy from .execution.time_slice import TimeSlice
lazy from .idempotency_table import IdempotencyTable

ERASE_ENTRY: Final = msgspec.msgpack.encode(Erase())
_MARK_KEY: Final = b"erasure"
_EXPIRY_STEPS_MAX: Final = 32
"""One entry deletes this many times as many expired idempotency keys as any other slot."""


class ErasureMark(msgspec.Struct, array_like=True, frozen=True):
    """The last slot of the newest ``Erase`` entry, and the records that outlived it. A time is 0 if there are none.

    Attributes:
        has_expired_keys: Whether expired idempotency keys remain, so that another entry is needed.
        keys_expire_ms: The log time at which the last idempotency key expires.
        sessions: The number of sessions with unacknowledged replies.
        sessions_expire_ms: The log time at which the last of them expires, if its client sends nothing more.
        timers: The number of pending timers.
    """

    slot: int
    has_expired_keys: bool
    idempotency_keys: int
    keys_expire_ms: int
    sessions: int
    sessions_expire_ms: int
    timers: int


def expire_keys(keys: IdempotencyTable, time_ms: int, time_slice: TimeSlice) -> Iterator[bool]:
    """Delete many expired idempotency keys. This generator yields True when the time slice has ended."""
    for _step in range(_EXPIRY_STEPS_MAX):
        if time_ms < keys.next_expiry_ms:
            return
        keys.expire(time_ms)
        time_slice.left -= IDEMPOTENCY_EXPIRIES_PER_SLOT_MAX
        if time_slice.should_yield():
            yield True


def write_mark(
    store: StateStore, slot: int, time_ms: int, keys: IdempotencyTable, sessions: SessionTable, timers: int
) -> None:
    """Store the ``ErasureMark`` of an entry in ``slot``. It becomes durable with the next flush."""
    first_ms, last_ms = keys.expiry_range_ms()
    replying = sessions.reply_expiries_ms()
    mark = ErasureMark(
        slot, 0 < first_ms <= time_ms, keys.totals.count, last_ms, len(replying), max(replying, default=0), timers
    )
    store.put_record(_MARK_KEY, msgspec.msgpack.encode(mark))


def extend_mark(store: StateStore, changed_records: Container[bytes], last_slot: int) -> None:
    """Move the mark to the ``last_slot`` of a delta, if that delta has written it."""
    if _MARK_KEY in changed_records and (mark := read_mark(store)) is not None:
        store.put_record(_MARK_KEY, msgspec.msgpack.encode(replace(mark, slot=last_slot)))


def read_mark(store: Records) -> ErasureMark | None:
    """Read the newest ``ErasureMark``, or None if no ``Erase`` entry has taken effect."""
    return read_record(store, _MARK_KEY, ErasureMark, default=None)


def holds_erase_entry(value: bytes) -> bool:
    """Return whether a slot's value is a batch with an ``Erase`` entry."""
    return ERASE_ENTRY in value and ERASE_ENTRY in submissions_in(value)  # the first test spares most decoding
