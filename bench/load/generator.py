"""The load generator for replog. It runs as a separate process, with one trio task per caller.

    python -m bench.load.generator --endpoints HOST:PORT,... --outstanding 256 --connections 16 --seconds 6 ...

It measures once and prints the JSON lines of ``generator_events``. With ``--slices`` it stays connected and
runs a short burst of load for each request on stdin, as described in ``bench.load.burst_runner``.
"""

from __future__ import annotations

import argparse
import gc
import os
import sys
import time
from contextlib import AsyncExitStack

import attrs
import trio

import replog

from .pacer import Pacer
from .plan import WORKS, LoadPlan
from .reply_log import ReplyLog, emit
from .workloads import Call, caller, prepare

_WINDOW_CHECK_S = 0.05
_FAILURE_PAUSE_S = 0.002


async def run_load(endpoints: list[str], plan: LoadPlan) -> None:
    """Connect, load the initial data, and run the callers. Exit the process once the result has been printed."""
    log = ReplyLog(plan, operations_per_answer=plan.batch if plan.work == "submit_many" else 1)
    async with AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(replog.connect(endpoints)) for _ in range(plan.connections)]
        await prepare(clients[0], plan)
        async with trio.open_nursery() as nursery:
            calls = [caller(clients[number % len(clients)], plan, number) for number in range(plan.outstanding)]
            if plan.rate_per_s:
                _start_open_loop(nursery, calls, plan, log)
            else:
                for call in calls:
                    nursery.start_soon(_run_closed_loop_caller, call, log)
            # exclude long-lived objects from garbage collection, to be fair against the Go and C generators
            gc.freeze()
            log.start(time.perf_counter())
            while not log.turn(time.perf_counter()):  # noqa: ASYNC110 - the clock is what is waited for
                await trio.sleep(_WINDOW_CHECK_S)
            # The result is printed. Closing the sessions cleanly would only delay the parent process.
            os._exit(0)


async def _run_closed_loop_caller(call: Call, log: ReplyLog) -> None:
    """Run one closed-loop caller, which starts its next operation as soon as the previous one completes."""
    clock = time.perf_counter
    while True:
        started = clock()
        try:
            await call()
        except replog.ReplogError:
            log.failed()
            await trio.sleep(_FAILURE_PAUSE_S)
        else:
            log.answered(started, clock())


async def run_slices(endpoints: list[str], plan: LoadPlan) -> None:
    """Connect, load the initial data, and run one short burst of closed-loop load for each request line on stdin."""
    async with AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(replog.connect(endpoints)) for _ in range(plan.connections)]
        await prepare(clients[0], plan)
        calls = [caller(clients[number % len(clients)], plan, number) for number in range(plan.outstanding)]
        gc.freeze()
        emit({"event": "ready"})
        while line := await trio.to_thread.run_sync(sys.stdin.readline, abandon_on_cancel=True):
            ramp_s, seconds = map(float, line.split())
            operations = await _Slice(attrs.evolve(plan, warmup_s=ramp_s, seconds=seconds)).run(calls)
            emit({"event": "ready", "operations": operations})


class _Slice:
    """One short burst of closed-loop load, with its ramp-up and its measurement window."""

    def __init__(self, plan: LoadPlan) -> None:
        self._plan = plan
        self._operations_per_answer = plan.batch if plan.work == "submit_many" else 1
        self._log = ReplyLog(plan, operations_per_answer=self._operations_per_answer)
        self._is_running = True
        self._answers = 0

    async def run(self, calls: list[Call]) -> int:
        """Ramp up, measure, drain and report. Return the number of operations in all of these phases."""
        async with trio.open_nursery() as nursery:
            for call in calls:
                nursery.start_soon(self._repeat, call)
            await trio.sleep(self._plan.warmup_s)
            self._log.open(time.perf_counter())
            await trio.sleep(self._plan.seconds)
            self._log.end(time.perf_counter())
            self._is_running = False
        self._log.report()
        return self._answers * self._operations_per_answer

    async def _repeat(self, call: Call) -> None:
        clock, log = time.perf_counter, self._log
        while self._is_running:
            started = clock()
            try:
                await call()
            except replog.ReplogError:
                log.failed()
                await trio.sleep(_FAILURE_PAUSE_S)
            else:
                log.answered(started, clock())
                self._answers += 1


def _start_open_loop(nursery: trio.Nursery, calls: list[Call], plan: LoadPlan, log: ReplyLog) -> None:
    pacer = Pacer(plan.rate_per_s)
    log.count_backlog(lambda: pacer.backlog_count)
    nursery.start_soon(pacer.run)
    for call in calls:
        nursery.start_soon(_call_when_due, call, pacer, log)


async def _call_when_due(call: Call, pacer: Pacer, log: ReplyLog) -> None:
    """Run one open-loop caller. Latency is measured from an operation's scheduled time, not from when it was sent."""
    clock = time.perf_counter
    while True:
        due = await pacer.take()
        try:
            await call()
        except replog.ReplogError:
            log.failed()
        else:
            log.answered(due, clock())


def _read_command_line() -> tuple[list[str], LoadPlan, bool]:
    parser = argparse.ArgumentParser(prog="python -m bench.load.generator", description=__doc__)
    parser.add_argument("--endpoints", required=True)
    for name in ("outstanding", "connections", "value-bytes", "keys", "batch"):
        parser.add_argument(f"--{name}", type=int, default=1)
    for name in ("seconds", "warmup-s", "deadline-s", "rate-per-s"):
        parser.add_argument(f"--{name}", type=float, default=0.0)
    parser.add_argument("--work", choices=WORKS, default="put")
    parser.add_argument("--timeline", dest="has_timeline", action="store_true")
    parser.add_argument("--slices", action="store_true")
    words = vars(parser.parse_args())
    endpoints: str = words.pop("endpoints")
    is_sliced: bool = words.pop("slices")
    return endpoints.split(","), LoadPlan(**words), is_sliced


def _main() -> None:
    endpoints, plan, is_sliced = _read_command_line()
    trio.run(run_slices if is_sliced else run_load, endpoints, plan)


if __name__ == "__main__":
    _main()
