"""``LocalRow``: what the reader of a log needs from a replica in its own process."""

from typing import Protocol

from .typed_calls import AsyncCalls


class LocalRow(Protocol):
    """A row that an embedded replica tracks for as long as this object is referenced."""

    @property
    def is_current(self) -> bool:
        """Whether the replica has a state and a leader, and keeps up with the log."""

    @property
    def elsewhere(self) -> AsyncCalls:
        """A client whose reads go over the network, for the time in which the replica is not current."""

    async def wait(self, slot: int) -> None:
        """Wait until the row may have changed after ``slot``, or the replica is not current."""
