"""Whose handshake goes on next: one step at a time, and hosts in turn.

A step is a millisecond of work, and whoever asks for it has shown nothing yet. So everything else has room between two
of them, and however many handshakes one host has begun, another one waits for one step of his at most.

Never: let a link wait that is closed.
"""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Protocol

import anyio
import anyio.lowlevel


class Shaking(Protocol):
    """A link within its handshake."""

    is_closed: bool

    @property
    def peer_address(self) -> str: ...


class HandshakeScheduler:
    """Of all links with the same credentials."""

    def __init__(self) -> None:
        self._waiting: dict[str, deque[tuple[Shaking, anyio.Event]]] = {}
        """By host, the next one first."""
        self._whose: Shaking | None = None

    @asynccontextmanager
    async def turn(self, link: Shaking) -> AsyncIterator[None]:
        """For one step of a link's handshake; at once if it has been closed, which is for the caller to see."""
        try:
            if self._whose is None:
                self._whose = link
                await anyio.lowlevel.checkpoint()
            else:
                await self._wait(link)
            yield
        finally:
            if self._whose is link:
                self._pass_on()

    async def _wait(self, link: Shaking) -> None:
        host, is_next = link.peer_address.rpartition(":")[0], anyio.Event()
        self._waiting.setdefault(host, deque()).append((link, is_next))
        try:
            await is_next.wait()
        finally:
            if not is_next.is_set():
                line = self._waiting[host]
                line.remove((link, is_next))
                if not line:
                    del self._waiting[host]

    def _pass_on(self) -> None:
        self._whose = None
        while self._waiting and self._whose is None:
            host = next(iter(self._waiting))
            line = self._waiting.pop(host)
            link, is_next = line.popleft()
            if line:
                self._waiting[host] = line
            if not link.is_closed:
                self._whose = link
            is_next.set()
