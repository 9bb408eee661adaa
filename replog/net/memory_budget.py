"""A shared memory limit for the incomplete incoming frames and the unsent data of many links.

Per-link limits alone would let total memory grow with the number of links. When the budget is exceeded, the link that
holds the most memory is closed, and its client must reconnect and retry. While more than half of the budget is in use,
links that make no progress are closed too.

Frames that arrive whole and writes that the socket accepts immediately are not counted, so they cost nothing here.
"""

from collections.abc import Iterator
from typing import Protocol

import attrs


class BudgetUser(Protocol):
    """The interface that a ``MemoryBudget`` needs from a link."""

    @property
    def bytes_sent(self) -> int: ...

    @property
    def bytes_received(self) -> int: ...

    def close(self) -> None: ...


@attrs.define(eq=False)
class _Share:
    held_bytes: int = 0
    moved_bytes: int = -1
    """The link's total of sent and received bytes at the previous progress check."""


class MemoryBudget:
    """The memory budget that all untrusted links of one node share."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._shares: dict[BudgetUser, _Share] = {}
        self.held_bytes = 0
        self.links_closed = 0

    @property
    def is_tight(self) -> bool:
        return self.held_bytes > self._bytes_max // 2

    def hold(self, link: BudgetUser, held_bytes: int) -> None:
        """Record how many buffered bytes ``link`` holds.

        If the shared budget is then exceeded, the links that hold the most are closed, possibly including ``link``.
        """
        share = self._shares.setdefault(link, _Share())
        self.held_bytes += held_bytes - share.held_bytes
        share.held_bytes = held_bytes
        if not held_bytes:
            del self._shares[link]
        while self.held_bytes > self._bytes_max and len(self._shares) > 1:  # a sole link has its own limits
            self._close(max(self._shares, key=lambda other: self._shares[other].held_bytes))

    def forget(self, link: BudgetUser) -> None:
        """Stop accounting for ``link``."""
        share = self._shares.pop(link, None)
        if share is not None:
            self.held_bytes -= share.held_bytes

    def enforce(self) -> None:
        """Close links without progress if over half of the budget is in use. Call this periodically."""
        if self.is_tight:
            for link in list(self._stalled_links()):
                self._close(link)

    def _stalled_links(self) -> Iterator[BudgetUser]:
        for link, share in self._shares.items():
            moved_bytes = link.bytes_sent + link.bytes_received
            if moved_bytes == share.moved_bytes:
                yield link
            share.moved_bytes = moved_bytes

    def _close(self, link: BudgetUser) -> None:
        self.links_closed += 1
        self.forget(link)
        link.close()
