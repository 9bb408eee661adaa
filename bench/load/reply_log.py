"""Record replies in a Python load generator with minimal overhead.

Each reply costs two array appends. Histograms, gaps and timelines are computed after the measurement window has ended.
"""

import itertools
import json
import math
from array import array
from collections.abc import Callable, Iterator
from typing import Any

from .latencies import Latencies
from .plan import LoadPlan

TIMELINE_STEP_S = 0.01
GAPS_REPORTED_MAX = 2_000


def emit(fields: dict[str, Any]) -> None:
    """Print one JSON event line for the parent process, and flush stdout."""
    print(json.dumps(fields), flush=True)


class ReplyLog:
    """Records the replies in one measurement window, and prints the window's start, end and result events.

    Args:
        plan: Gives the durations of the warm-up and the window, counted from the call to ``start``.
        operations_per_answer: The number of operations that one reply covers; more than 1 for batches.
    """

    def __init__(self, plan: LoadPlan, *, operations_per_answer: int = 1) -> None:
        self._plan = plan
        self._operations_per_answer = operations_per_answer
        self._opens_at = math.inf
        self._began = self._ended = 0.0
        self._is_open = False
        self._starts = array("d")
        self._ends = array("d")
        self._errors = 0
        self._unsent = 0
        self._backlog: Callable[[], int] = int

    def start(self, now: float) -> None:
        """Start the warm-up period."""
        self._opens_at = now + self._plan.warmup_s

    def answered(self, started: float, ended: float) -> None:
        """Record a completed operation, with its start and end times on the ``time.perf_counter`` clock."""
        if self._is_open:
            self._starts.append(started)
            self._ends.append(ended)

    def failed(self) -> None:
        """Count a failed operation if the measurement window is open."""
        if self._is_open:
            self._errors += 1

    def count_backlog(self, backlog: Callable[[], int]) -> None:
        """Register a function that returns the number of overdue, unsent operations, which count as errors at the end.

        Without them, the result would omit the operations that a stall delayed most.
        """
        self._backlog = backlog

    def turn(self, now: float) -> bool:
        """Start or end the measurement window if its time has come. Return True once the result has been printed."""
        if self._is_open and now >= self._began + self._plan.seconds:
            self.close(now)
            return True
        if not self._is_open and now >= self._opens_at:
            self.open(now)
        return False

    def open(self, now: float) -> None:
        """Start recording replies, and tell the parent process that the measurement has begun."""
        self._is_open = True
        self._began = now
        emit({"event": "began"})

    def close(self, now: float) -> None:
        """End the measurement and print its result for the parent process."""
        self.end(now)
        self.report()

    def end(self, now: float) -> None:
        """Stop recording replies, count unsent operations as errors, and tell the parent process."""
        self._is_open = False
        self._ended = now
        self._unsent = self._backlog()
        emit({"event": "ended"})

    def report(self) -> None:
        """Print the finished measurement's result as a JSON line for the parent process."""
        emit({"event": "result", **self._result()})

    def _result(self) -> dict[str, Any]:
        gap_s, gap_from_s = self._longest_gap()
        latencies = Latencies.of_seconds(end - start for start, end in zip(self._starts, self._ends, strict=True))
        result: dict[str, Any] = {
            "operations": len(self._ends) * self._operations_per_answer,
            "errors": self._errors + self._unsent,
            "unsent": self._unsent,
            "seconds": self._ended - self._began,
            "latencies_us": latencies.pairs(),
            "longest_gap_ms": gap_s * 1e3,
            "longest_gap_from_s": gap_from_s,
        }
        if self._plan.has_timeline:
            result["answers_per_10_ms"] = self._timeline()
            result["gaps"] = sorted(self._gaps(), reverse=True)[:GAPS_REPORTED_MAX]
        return result

    def _gaps(self) -> Iterator[tuple[float, float]]:
        """Yield the length and start, in seconds, of each gap between consecutive replies."""
        for earlier, later in itertools.pairwise([self._began, *self._ends, self._ended]):
            yield later - earlier, earlier - self._began

    def _longest_gap(self) -> tuple[float, float]:
        """Return the length and start, in seconds, of the longest gap between replies."""
        return max(self._gaps())

    def _timeline(self) -> list[int]:
        steps = [0] * (int(self._plan.seconds / TIMELINE_STEP_S) + 1)
        for end in self._ends:
            step = int((end - self._began) / TIMELINE_STEP_S)
            steps[min(step, len(steps) - 1)] += self._operations_per_answer
        return steps
