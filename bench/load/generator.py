"""The load generator for replog. It runs as a separate process, with one trio task per caller.

    python -m bench.load.generator --endpoints HOST:PORT,... --outstanding 256 --connections 16 --seconds 6 ...

It measures once and prints the JSON lines of ``generator_events``. With ``--slices`` it stays connected and
runs a short burst of load for each request on stdin, as described in ``bench.load.burst_runner``.
"""

import gc
import os
import time
from contextlib import AsyncExitStack

import trio

import replog

from .pacer import Pacer
from .plan import LoadPlan
from .reply_log import ReplyLog
from .slices import FAILURE_PAUSE_S, Call, read_command_line, serve_slices
from .workloads import caller, prepare

_WINDOW_CHECK_S = 0.05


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
            await trio.sleep(FAILURE_PAUSE_S)
        else:
            log.answered(started, clock())


async def run_slices(endpoints: list[str], plan: LoadPlan) -> None:
    """Connect, load the initial data, and run one short burst of closed-loop load for each request line on stdin."""
    async with AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(replog.connect(endpoints)) for _ in range(plan.connections)]
        await prepare(clients[0], plan)
        calls = [caller(clients[number % len(clients)], plan, number) for number in range(plan.outstanding)]
        await serve_slices(calls, plan, replog.ReplogError)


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


def _main() -> None:
    endpoints, plan, is_sliced = read_command_line(__doc__)
    trio.run(run_slices if is_sliced else run_load, endpoints, plan)


if __name__ == "__main__":
    _main()
