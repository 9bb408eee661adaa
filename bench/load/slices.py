"""The parts that the Python load generators share: the command line, and load in short bursts (slices).

They run under trio and asyncio. ``burst_runner`` describes the protocol.
"""

import argparse
import gc
import random
import sys
import time
from collections.abc import Awaitable, Callable, Sequence

import anyio
import attrs

from .plan import APP_WORKS, LOG_WORKS, WORKS, LoadPlan
from .reply_log import ReplyLog, emit

type Call = Callable[[], Awaitable[object]]
"""A function that starts one operation and returns a new awaitable on each call."""

FAILURE_PAUSE_S = 0.002


def read_command_line(description: str | None) -> tuple[list[str], LoadPlan, bool]:
    """Return a load generator's endpoints, its plan, and whether ``--slices`` was given."""
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("--endpoints", required=True)
    for name in ("outstanding", "connections", "value-bytes", "keys", "batch"):
        parser.add_argument(f"--{name}", type=int, default=1)
    for name in ("seconds", "warmup-s", "deadline-s", "rate-per-s"):
        parser.add_argument(f"--{name}", type=float, default=0.0)
    parser.add_argument("--readers", type=int, default=0)
    parser.add_argument("--work", choices=WORKS + APP_WORKS + LOG_WORKS, default="put")
    parser.add_argument("--timeline", dest="has_timeline", action="store_true")
    parser.add_argument("--slices", action="store_true")
    words = vars(parser.parse_args())
    endpoints: str = words.pop("endpoints")
    is_sliced: bool = words.pop("slices")
    return endpoints.split(","), LoadPlan(**words), is_sliced


async def serve_slices(calls: Sequence[Call], plan: LoadPlan, failure: type[Exception]) -> None:
    """Run one short burst of load for each line on stdin, which gives the ramp-up and measurement times in seconds."""
    gc.freeze()
    emit({"event": "ready"})
    while line := await anyio.to_thread.run_sync(sys.stdin.readline, abandon_on_cancel=True):
        ramp_s, seconds = map(float, line.split())
        operations = await Slice(attrs.evolve(plan, warmup_s=ramp_s, seconds=seconds), failure).run(calls)
        emit({"event": "ready", "operations": operations})


class Slice:
    """One short burst of closed-loop load, with its ramp-up and its measurement window.

    Args:
        failure: The exception that counts as a failed operation, or ``()`` to let every error end the load.
    """

    def __init__(self, plan: LoadPlan, failure: type[Exception] | tuple[()]) -> None:
        self._plan = plan
        self._failure = failure
        self._operations_per_answer = plan.batch if plan.work in ("submit_many", "append") else 1
        self._log = ReplyLog(plan, operations_per_answer=self._operations_per_answer)
        self._is_running = True
        self._answers = 0

    async def run(self, calls: Sequence[Call]) -> int:
        """Ramp up, measure, drain and report. Return the number of operations in all of these phases."""
        async with anyio.create_task_group() as callers:
            for call in calls:
                callers.start_soon(self._repeat, call)
            await anyio.sleep(self._plan.warmup_s)
            self._log.open(time.perf_counter())
            await anyio.sleep(self._plan.seconds)
            self._log.end(time.perf_counter())
            self._is_running = False
        self._log.report()
        return self._answers * self._operations_per_answer

    async def _repeat(self, call: Call) -> None:
        clock = time.perf_counter
        log = self._log
        while self._is_running:
            started = clock()
            try:
                await call()
            except self._failure:
                log.failed()
                await anyio.sleep(FAILURE_PAUSE_S)
            else:
                log.answered(started, clock())
                self._answers += 1


async def run_open_slice(call: Call, plan: LoadPlan) -> int:
    """Start calls at random times, ``plan.rate_per_s`` a second on average. Report them, and return their number.

    Each call that is due in the measurement window is timed from then, however late it starts or ends.
    """
    log = ReplyLog(plan)
    clock = time.perf_counter
    calls = 0
    due_s = clock()
    opens_s = due_s + plan.warmup_s
    log.open(opens_s)

    async def timed(began_s: float) -> None:
        await call()
        if began_s >= opens_s:
            log.answered(began_s, clock())

    async with anyio.create_task_group() as tasks:
        while due_s < opens_s + plan.seconds:
            if (early_s := due_s - clock()) > 0:
                await anyio.sleep(early_s)
            tasks.start_soon(timed, due_s)
            calls += 1
            due_s += random.expovariate(plan.rate_per_s)
    log.close(max(clock(), opens_s + plan.seconds))
    return calls
