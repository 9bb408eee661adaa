"""Calls that run in the benchmark's own process, beside a long operation such as a migration or an export."""

import itertools
from collections.abc import Awaitable, Callable

import trio

import replog


class BackgroundCalls:
    """Repeats a call, which gets its number. It fails if it raises ``ReplogError`` or returns False."""

    def __init__(self, call: Callable[[int], Awaitable[object]]) -> None:
        self._call = call
        self.times_s: list[float] = []
        self.failed = self.succeeded = 0

    async def repeat(self, is_running: Callable[[], bool] = lambda: True) -> None:
        """Start each call when the previous one has ended (a closed loop)."""
        while is_running():
            await self._timed(len(self.times_s), trio.current_time())

    async def at_rate(self, nursery: trio.Nursery, per_s: float) -> None:
        """Start calls in ``nursery`` until cancelled (an open loop). A latency counts from when its call was due."""
        for number, due_s in enumerate(itertools.count(trio.current_time(), 1 / per_s)):
            await trio.sleep_until(due_s)
            nursery.start_soon(self._timed, number, due_s)

    def percentile_ms(self, percentile: int) -> float:
        """Return a percentile of the latencies, including those of failed calls."""
        times_s = sorted(self.times_s) or [0.0]
        index = min(len(times_s) * percentile // 100, len(times_s) - 1)
        return round(1000 * times_s[index], 1)

    async def _timed(self, number: int, due_s: float) -> None:
        try:
            has_failed = await self._call(number) is False
        except replog.ReplogError:
            has_failed = True
        self.failed += has_failed
        self.succeeded += not has_failed
        self.times_s.append(trio.current_time() - due_s)
