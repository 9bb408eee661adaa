"""Limits on the bytes that one request handles.

A request of a few bytes can name gigabytes of stored values. So the service charges each row to the request's budget as
it goes, and refuses the request at the first row that does not fit.
"""

from collections.abc import Iterable, Iterator

from . import errors
from .messages import KeyValue

MIB = 2**20
ROW_BYTES = 256
"""What a row costs besides its key and value. This also limits the number of small rows."""
READ_BYTES_MAX = 64 * MIB
"""The rows that ranges and comparisons visit, whether or not the response has them."""
CHANGED_BYTES_MAX = 16 * MIB
"""The old and the new rows of one revision. A watch gets them all in one response."""
QUERY_RESPONSE_BYTES_MAX = 16 * MIB
COMMAND_RESPONSE_BYTES_MAX = 7 * MIB
"""With the other fields, this stays within the 8 MiB that replog allows for a command's reply."""


def size_of(kv: KeyValue) -> int:
    return ROW_BYTES + len(kv.key) + len(kv.value)


class Meter:
    """Adds up the rows of one activity, and raises ``EtcdError`` when they exceed ``bytes_max``."""

    def __init__(self, activity: str, bytes_max: int) -> None:
        self._activity = activity
        self._bytes_max = bytes_max
        self._bytes = 0

    def charge(self, size_bytes: int) -> None:
        self._bytes += size_bytes
        if self._bytes > self._bytes_max:
            raise errors.unsupported(f"{self._activity} more than {self._bytes_max // MIB} MiB in one request")

    def charged(self, kvs: Iterable[KeyValue]) -> Iterator[KeyValue]:
        """Charge each row before yielding it."""
        for kv in kvs:
            self.charge(size_of(kv))
            yield kv


class Budget:
    """The meters of one request. The operations of a transaction share them."""

    def __init__(self, response_bytes_max: int = COMMAND_RESPONSE_BYTES_MAX) -> None:
        self.read = Meter("reading", READ_BYTES_MAX)
        self.changed = Meter("changing", CHANGED_BYTES_MAX)
        self.returned = Meter("returning", response_bytes_max)
