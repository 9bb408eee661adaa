"""The discrete-event scheduler: a virtual clock, an event queue and seeded random streams.

Events that are due at the same time run in the order in which they were scheduled. Each part of the simulator has its
own random stream, so a change to one part does not alter the random numbers of the others.
"""

import heapq
import math
import random
from collections.abc import Callable
from typing import Any

type Trace = Callable[[str], None]


class Scheduler:
    """The event queue and virtual clock. Time is in seconds from 0, which corresponds to the Unix time ``epoch_ms``."""

    def __init__(self, seed: int, trace: Trace | None = None, *, epoch_ms: int = 0) -> None:
        self.seed = seed
        self.epoch_ms = epoch_ms
        self.now_s = 0.0
        self.steps = 0
        """The number of events handled so far."""
        self.trace = trace
        self._heap: list[tuple[float, int, Callable[..., None], tuple[Any, ...]]] = []
        self._scheduled = 0

    def true_ms(self) -> float:
        """Return the true simulated Unix time in milliseconds, without any node's clock skew."""
        return self.epoch_ms + self.now_s * 1000

    def stream(self, concern: str) -> random.Random:
        """Return a new random stream for the name ``concern``. String seeds do not depend on PYTHONHASHSEED."""
        return random.Random(f"{self.seed}/{concern}")

    def after(self, delay_s: float, act: Callable[..., None], *arguments: Any) -> None:
        """Call ``act`` with ``arguments`` in ``delay_s`` seconds."""
        self._scheduled += 1
        heapq.heappush(self._heap, (self.now_s + delay_s, self._scheduled, act, arguments))

    def run(self, until_s: float, is_done: Callable[[], bool] | None = None, steps_max: float = math.inf) -> None:
        """Run events until time ``until_s``, until ``is_done()``, or until ``steps`` reaches ``steps_max``."""
        heap = self._heap
        while heap and heap[0][0] <= until_s:
            self.now_s, _, act, arguments = heapq.heappop(heap)
            act(*arguments)
            self.steps += 1
            if self.steps >= steps_max:
                return
            if is_done is not None and self.steps % 16 == 0 and is_done():
                return
        self.now_s = max(self.now_s, until_s)

    def trace_line(self, words: str) -> None:
        """Add a timestamped line to the trace, if tracing is on."""
        if self.trace is not None:
            self.trace(f"{self.now_s * 1000:10.3f} ms  {words}")
