"""Measures the write buffer, which holds the changes since the last flush began. A full one causes backpressure."""

from collections.abc import Callable
from typing import Final

from replog.storage.state.interface import StateStore
from replog.storage.state.write_buffer import buffer_bytes_max

from .execution.command_loop import CommandLoop

BYTES_A_KEY: Final = 1024


class BufferMeter:
    """Follows the count of written bytes in ``loop``, and corrects it from time to time.

    That count grows with every write, but the buffer holds each key once. Without the correction, a key that is often
    rewritten would cause an early flush.

    Args:
        has_new_slots: Returns whether a slot has begun since the last one that is durable.
    """

    def __init__(self, store: StateStore, loop: CommandLoop, has_new_slots: Callable[[], bool]) -> None:
        self._store = store
        self._loop = loop
        self._has_new_slots = has_new_slots
        self.is_full = False
        """Whether the buffer has reached its limit in bytes."""
        self._measured_bytes = 0
        """The buffer's size when it was last measured, or 0 if a flush has begun since."""
        self._measure_at_bytes = buffer_bytes_max(0)

    @property
    def keys(self) -> int:
        """The number of changed keys. To account for bulk writes, every ``BYTES_A_KEY`` bytes count as one more."""
        if not self._has_new_slots():
            return 0  # the records written at start wait for the next slot's flush, so they must not hold that slot up
        return self._store.unflushed_keys + self._loop.unflushed_bytes // BYTES_A_KEY

    def share(self) -> float:
        """Return how much of its limit in bytes the buffer uses; 1 is full. Call this only between slots.

        The buffer is measured again whenever the count has grown by a sixteenth of the limit.
        """
        limit = buffer_bytes_max(self._store.unflushed_keys)
        if self._loop.unflushed_bytes > self._measured_bytes + limit // 16:
            self._measure()
        return self._loop.unflushed_bytes / (limit - limit // 8)

    def on_slot_ended(self) -> None:
        if self._loop.unflushed_bytes >= self._measure_at_bytes and not self.is_full:
            self._measure()

    def on_flush_begun(self) -> None:
        self._loop.unflushed_bytes = self._measured_bytes = 0
        self._measure_at_bytes = buffer_bytes_max(0)
        self.is_full = False

    def _measure(self) -> None:
        size = self._measured_bytes = self._loop.unflushed_bytes = self._store.measure_unflushed()
        limit = self._measure_at_bytes = buffer_bytes_max(self._store.unflushed_keys)
        self.is_full = size >= limit - limit // 8  # the margin keeps two measurements far apart
