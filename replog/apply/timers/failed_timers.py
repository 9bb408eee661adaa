"""The most recent timers that failed. A timer has no caller that could receive its error, so the state keeps it.

The records form a ring buffer. They are outside the digest, because an error text may differ between replicas.
The ring also has the exceptions that recipes catch, such as that of a queue's handler (``StagedState.report_failure``).

    timer/failed/<number modulo KEPT_MAX>   a ``FailedTimer``
    timer/failures                          the number of failures so far (8 bytes)
"""

from collections.abc import Callable
from typing import Final

import msgspec

from replog.apply.records import read_number
from replog.storage.state.interface import StateStore

KEPT_MAX: Final = 100
PAYLOAD_BYTES_KEPT: Final = 4096
FAILED_TIMERS_QUERY: Final = b"\xc1replog?failed_timers"
"""The query that a node answers with ``FailedTimers``, in place of the state machine. The answer has user data, so it
is a query and not part of the status. Neither UTF-8 nor MessagePack uses the first byte.
"""

ERASED_ERROR: Final = "(the arguments and the error were erased)"

_RING: Final = b"timer/failed/"
_COUNT_KEY: Final = b"timer/failures"


class FailedTimer(msgspec.Struct, array_like=True, frozen=True):
    """A timer whose command raised an exception.

    Attributes:
        time_ms: The log time at which it fired.
        method: The service's method, or ``apply`` for a plain state machine.
        payload: The first ``PAYLOAD_BYTES_KEPT`` bytes of the command.
    """

    slot: int
    offset: int
    time_ms: int
    method: str
    name: bytes
    payload: bytes
    error: str


class FailedTimers(msgspec.Struct, array_like=True, frozen=True):
    """How many timers have ever failed, and the most recent ones, oldest first."""

    count: int
    recent: list[FailedTimer]


def record_failure(store: StateStore, failed: FailedTimer) -> None:
    """Add a failure, in place of the oldest one if the ring buffer is full."""
    count = failure_count(store)
    store.put_record(_key(count), msgspec.msgpack.encode(failed))
    store.put_record(_COUNT_KEY, (count + 1).to_bytes(8))


def erase_failures(store: StateStore) -> None:
    """Remove the name, payload and error of each failure. Its time and method stay."""
    for key, stored in list(store.scan_records(_RING)):
        failed = msgspec.msgpack.decode(stored, type=FailedTimer)
        erased = msgspec.structs.replace(failed, name=b"", payload=b"", error=ERASED_ERROR)
        store.put_record(key, msgspec.msgpack.encode(erased))


def answer_query(store: StateStore, checkpoint: Callable[[], object], count: int) -> bytes:
    """Return the encoded ``FailedTimers`` of a state. Ignore the failures after the first ``count``.

    ``checkpoint`` may suspend the query. The answer then lacks any failure that leaves the ring before it is read.
    """
    recent = []
    for number in range(max(0, count - KEPT_MAX), count):
        checkpoint()
        is_in_ring = failure_count(store) <= number + KEPT_MAX
        if is_in_ring and (data := store.get_record(_key(number))):
            recent.append(msgspec.msgpack.decode(data, type=FailedTimer))
    return msgspec.msgpack.encode(FailedTimers(count, recent))


def failure_count(store: StateStore) -> int:
    """Return how many timers have ever failed."""
    return read_number(store, _COUNT_KEY)


def _key(number: int) -> bytes:
    return _RING + (number % KEPT_MAX).to_bytes(2)
