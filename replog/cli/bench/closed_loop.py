"""Closed-loop load: each caller starts its next call when the previous one has ended."""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

import trio

from replog.errors import ReplogError
from replog.histogram import Histogram

Caller = Callable[[], Awaitable[tuple[int, str]]]
"""Makes one call. Returns the command's slot, or 0 for a query, and the name of the rejection, or "" for a success."""

_ERROR_PAUSE_S = 0.01
"""A call can fail without waiting for anything. Its caller must not spin."""


class ClosedLoop:
    """Runs callers, and adds up the results of all its runs in constant memory.

    The rate and the latencies cover only successful calls, because a rejection or an error is often much quicker.

    Attributes:
        seconds: The duration of the runs, each until its last call ended.
        rejections, errors: The number of calls, by the name of the rejection or of the exception's class.
        first_errors: The first exception of each class.
        longest_pause_s: The longest time in which no caller got a reply.
    """

    def __init__(self, callers: Sequence[Caller]) -> None:
        self._callers = callers
        self.seconds = 0.0
        self.successes = 0
        self.rejections: Counter[str] = Counter()
        self.errors: Counter[str] = Counter()
        self.first_errors: dict[str, ReplogError] = {}
        self.longest_pause_s = 0.0
        self._latencies_us = Histogram()
        self._slots = 0
        self._first_slot = self._last_slot = 0
        self._replied_s = 0.0
        self._is_running = False

    async def run(self, until: Callable[[], Awaitable[object]]) -> None:
        """Repeat the calls until ``until`` returns. Then wait for those in flight, so that every call is counted."""
        began_s = self._replied_s = trio.current_time()
        self._first_slot = self._last_slot = 0
        self._is_running = True
        async with trio.open_nursery() as nursery:
            for caller in self._callers:
                nursery.start_soon(self._repeat, caller)
            await until()
            self._is_running = False
        ended_s = trio.current_time()
        self.seconds += ended_s - began_s
        self.longest_pause_s = max(self.longest_pause_s, ended_s - self._replied_s)
        if self._last_slot:
            self._slots += self._last_slot - self._first_slot + 1

    async def _repeat(self, caller: Caller) -> None:
        clock = trio.lowlevel.current_clock().current_time
        while True:
            began_s = clock()
            try:
                slot, rejection = await caller()
            except ReplogError as error:
                self.errors[type(error).__name__] += 1
                self.first_errors.setdefault(type(error).__name__, error)
                await trio.sleep(_ERROR_PAUSE_S)
            else:
                self._count_reply(began_s, clock(), slot, rejection)
            if not self._is_running:
                return

    def _count_reply(self, began_s: float, ended_s: float, slot: int, rejection: str) -> None:
        if ended_s - self._replied_s > self.longest_pause_s:
            self.longest_pause_s = ended_s - self._replied_s
        self._replied_s = ended_s
        if slot != self._last_slot:
            self._first_slot, self._last_slot = min(self._first_slot or slot, slot), max(self._last_slot, slot)
        if rejection:
            self.rejections[rejection] += 1
        else:
            self.successes += 1
            self._latencies_us.add(int((ended_s - began_s) * 1e6))

    def summary(self) -> dict[str, Any]:
        """Return the figures of the finished runs for JSON output. A figure that was not measured is None."""
        latencies_us, replies = self._latencies_us.quantiles(), self.successes + self.rejections.total()
        return {
            "callers": len(self._callers),
            "seconds": round(self.seconds, 3),
            "successes": self.successes,
            "rate_per_s": round(self.successes / self.seconds, 1),
            "p50_ms": latencies_us.at(0.5) / 1e3 if self.successes else None,
            "p99_ms": latencies_us.at(0.99) / 1e3 if self.successes else None,
            "longest_pause_ms": round(self.longest_pause_s * 1e3, 1),
            "commands_per_slot": round(replies / self._slots, 2) if self._slots else None,
            "rejections": self.rejections.total(),
            "rejections_by_name": dict(self.rejections),
            "errors": self.errors.total(),
            "errors_by_name": dict(self.errors),
        }
