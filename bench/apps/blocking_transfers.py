"""Transfers from worker processes that each make one blocking call at a time, as under a WSGI server."""

import asyncio
import gc
import multiprocessing
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from multiprocessing.connection import Connection

import attrs

from bench.load.plan import LoadPlan
from bench.load.reply_log import ReplyLog

from .backends import ConnectBlocking
from .workloads import Transfers, random_transfers


class BlockingTransfers(Transfers):
    """Forks one process for each caller, so create it before any event loop or thread starts."""

    def __init__(self, plan: LoadPlan, endpoints: Sequence[str], connect: ConnectBlocking) -> None:
        super().__init__(attrs.evolve(plan, connections=1))  # This process only sets up and verifies.
        context = multiprocessing.get_context("fork")
        self._pipes: list[Connection] = []
        for _ in range(plan.outstanding):
            ours, theirs = context.Pipe()
            self._pipes.append(ours)
            context.Process(
                target=_work, args=(theirs, self._pipes, plan.keys, endpoints, connect), daemon=True
            ).start()
            theirs.close()
        for pipe in self._pipes:
            pipe.recv()

    async def run_slice(self, plan: LoadPlan) -> int:
        # ``perf_counter`` is the same clock in all processes.
        began_s = time.perf_counter() + plan.warmup_s
        ended_s = began_s + plan.seconds
        for pipe in self._pipes:
            pipe.send(ended_s)
        calls = []
        for pipe in self._pipes:
            times, changes = await asyncio.to_thread(pipe.recv)
            calls += times
            self._changes.update(changes)
        log = ReplyLog(plan)
        log.open(began_s)
        for answered_s, sent_s in sorted(calls):
            if began_s <= answered_s <= ended_s:
                log.answered(sent_s, answered_s)
        log.close(ended_s)
        return len(calls)


def _work(
    pipe: Connection, inherited: Sequence[Connection], accounts: int, endpoints: Sequence[str], connect: ConnectBlocking
) -> None:
    """Make transfers until each time that the parent sends. Reply with their times and their effect on the balances."""
    for parents_end in inherited:
        parents_end.close()  # so that the parent's exit ends this process with ``EOFError``
    changes: Counter[int] = Counter()
    transfers = random_transfers(accounts, changes)
    with suppress(EOFError), connect(endpoints) as transfer:
        gc.freeze()
        pipe.send("connected")
        while True:
            ended_s = pipe.recv()
            times = []
            while (sent_s := time.perf_counter()) < ended_s:
                transfer(*next(transfers))
                times.append((time.perf_counter(), sent_s))
            pipe.send((times, changes))
            changes.clear()
