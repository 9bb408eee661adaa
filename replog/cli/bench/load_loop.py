"""The load of ``replog bench``, as a closed or an open loop.

In a closed loop, each caller starts its next call when the previous one has ended. In an open loop, calls arrive at
random times (a Poisson process), however slowly the cluster answers. Their latency counts from when they were due,
which avoids coordinated omission.
"""

import random
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

import trio

from replog.errors import Overloaded, ReplogError
from replog.support.histogram import Histogram

type Caller = Callable[[], Awaitable[tuple[int, str]]]
"""Makes one call. Returns the command's slot, or 0 for a query, and the name of the rejection, or "" for a success."""

_ERROR_PAUSE_S = 0.01
"""A call can fail without waiting for anything. Its caller must not spin."""
_ARRIVALS_AT_ONCE_MAX = 4096
"""An open loop that has fallen behind lets the other tasks run after this many arrivals."""
_random = random.Random()


class LoadLoop:
    """Runs callers, and adds up the results of all its runs in constant memory.

    The rate and the latencies cover only successful calls, because a rejection or an error is often much quicker.

    Args:
        callers: Each has at most one call in flight.
        arrivals_per_s: The mean rate of an open loop, or None for a closed loop.

    Attributes:
        seconds: The duration of the runs, each until its last call ended.
        rejections, errors: The number of calls, by the name of the rejection or of the exception's class.
        first_errors: The first exception of each class.
        longest_pause_s: The longest time in which no caller got a reply.
        not_sent: The arrivals that found no idle caller, or that this process was too slow to start.
    """

    def __init__(self, callers: Sequence[Caller], arrivals_per_s: float | None = None) -> None:
        self._callers = callers
        self._arrivals_per_s = arrivals_per_s
        self.not_sent = 0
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
        async with trio.open_nursery() as calls, trio.open_nursery() as arrivals:
            if self._arrivals_per_s:
                arrivals.start_soon(self._arrive, calls, self._arrivals_per_s)
            else:
                for caller in self._callers:
                    calls.start_soon(self._repeat, caller)
            await until()
            self._is_running = False
            arrivals.cancel_scope.cancel()
        ended_s = trio.current_time()
        self.seconds += ended_s - began_s
        self.longest_pause_s = max(self.longest_pause_s, ended_s - self._replied_s)
        if self._last_slot:
            self._slots += self._last_slot - self._first_slot + 1

    async def _repeat(self, caller: Caller) -> None:
        clock = trio.lowlevel.current_clock().current_time
        while True:
            if not await self._call(caller, clock(), clock):
                await trio.sleep(_ERROR_PAUSE_S)
            if not self._is_running:
                return

    async def _arrive(self, calls: trio.Nursery, per_s: float) -> None:
        """Give each arrival to an idle caller, until cancelled."""
        idle = list(self._callers)
        due_s = trio.current_time()

        async def call(caller: Caller, began_s: float) -> None:
            await self._call(caller, began_s, trio.current_time)
            idle.append(caller)

        while True:
            now_s = trio.current_time()
            for _ in range(_ARRIVALS_AT_ONCE_MAX):
                if due_s > now_s:
                    break
                if idle:
                    calls.start_soon(call, idle.pop(), due_s)
                else:
                    self.not_sent += 1
                due_s += _random.expovariate(per_s)
            try:
                await trio.sleep_until(due_s)
            except trio.Cancelled:
                self.not_sent += max(0, int((now_s - due_s) * per_s))
                raise

    async def _call(self, caller: Caller, began_s: float, clock: Callable[[], float]) -> bool:
        """Make one call and count its outcome. Return whether it got a reply."""
        try:
            slot, rejection = await caller()
        except ReplogError as error:
            name = "Overloaded" if isinstance(error, Overloaded) else type(error).__name__  # it has a private subclass
            self.errors[name] += 1
            self.first_errors.setdefault(name, error)
            return False
        self._count_reply(began_s, clock(), slot, rejection)
        return True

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
        latencies_us = self._latencies_us.quantiles()
        replies = self.successes + self.rejections.total()
        open_loop = {"arrivals_per_s": self._arrivals_per_s, "not_sent": self.not_sent}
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
            **(open_loop if self._arrivals_per_s else {}),
        }
