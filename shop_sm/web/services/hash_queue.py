"""``HashQueue``: admission control for password hashing, with adaptive LIFO.

Under overload, a first-in, first-out queue makes everyone wait until they give up, so no login succeeds. This queue
then serves the newest request first, and drops those whose client has disconnected. It never refuses a waiting client.
"""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import anyio

from shop_sm.web.problems import Problem

HASHES_AT_ONCE = 2
FIFO_WAIT_S = 1.0
"""Requests are served in order of arrival until the oldest has waited this long."""
OLDEST_EVERY = 5
"""One turn in this many always goes to the oldest request, so that a lasting overload starves no request."""


class HashQueue:
    """Limits the passwords that are hashed at once to ``HASHES_AT_ONCE``. Hash only inside ``turn``."""

    def __init__(self) -> None:
        self._waiting: dict[anyio.Event, tuple[float, Callable[[], bool]]] = {}  # arrival time and has_left
        self._running: set[anyio.Event] = set()
        self._turns = 0

    @asynccontextmanager
    async def turn(self, has_left: Callable[[], bool]) -> AsyncIterator[None]:
        """Wait for a turn, and hold it. Raises ``Problem`` 400 if ``has_left`` returns true during the wait."""
        ticket = anyio.Event()
        self._waiting[ticket] = anyio.current_time(), has_left
        try:
            self._admit()
            await ticket.wait()
            if ticket not in self._running:
                raise Problem(400, "NotWhole", "The connection ended before the password was checked.")
            yield
        finally:
            self._waiting.pop(ticket, None)
            if ticket in self._running:
                self._running.remove(ticket)
                self._drop_disconnected()
                self._admit()

    def _drop_disconnected(self) -> None:
        for ticket in [ticket for ticket, (_, has_left) in self._waiting.items() if has_left()]:
            del self._waiting[ticket]
            ticket.set()

    def _admit(self) -> None:
        if self._waiting and len(self._running) < HASHES_AT_ONCE:
            self._turns += 1
            ticket, (arrived_s, _) = next(iter(self._waiting.items()))
            if anyio.current_time() - arrived_s > FIFO_WAIT_S and self._turns % OLDEST_EVERY:
                ticket = next(reversed(self._waiting))
            del self._waiting[ticket]
            self._running.add(ticket)
            ticket.set()
