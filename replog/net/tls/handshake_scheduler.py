"""Runs TLS handshake steps one at a time, round-robin between remote hosts.

A step costs about a millisecond of CPU time, and the remote end is not authenticated yet. Other tasks therefore get to
run between steps. However many handshakes one host starts, it delays another host's step by at most one step. Closed
links are skipped.
"""

from collections import deque
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Protocol

import anyio
import anyio.lowlevel


class HandshakingLink(Protocol):
    """The interface that the scheduler needs from a link during its TLS handshake."""

    is_closed: bool

    @property
    def peer_address(self) -> str: ...


class HandshakeScheduler:
    """Schedules the TLS handshake steps of all links that share one set of credentials."""

    def __init__(self) -> None:
        self._waiting: dict[str, deque[tuple[HandshakingLink, anyio.Event]]] = {}
        """The waiting links of each remote host. The first host is served next."""
        self._current: HandshakingLink | None = None

    @asynccontextmanager
    async def turn(self, link: HandshakingLink) -> AsyncIterator[None]:
        """Wait until ``link`` may run one step of its TLS handshake.

        The wait also ends for a link that has closed, so the caller must check that the link is still open.
        """
        try:
            if self._current is None:
                self._current = link
                await anyio.lowlevel.checkpoint()
            else:
                await self._wait(link)
            yield
        finally:
            if self._current is link:
                self._pass_on()

    async def _wait(self, link: HandshakingLink) -> None:
        host = link.peer_address.rpartition(":")[0]
        is_next = anyio.Event()
        self._waiting.setdefault(host, deque()).append((link, is_next))
        try:
            await is_next.wait()
        finally:
            if not is_next.is_set():
                queue = self._waiting[host]
                queue.remove((link, is_next))
                if not queue:
                    del self._waiting[host]

    def _pass_on(self) -> None:
        self._current = None
        while self._waiting and self._current is None:
            host = next(iter(self._waiting))
            queue = self._waiting.pop(host)
            link, is_next = queue.popleft()
            if queue:
                self._waiting[host] = queue
            if not link.is_closed:
                self._current = link
            is_next.set()
