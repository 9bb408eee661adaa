"""Count the commands that one job costs while many workers are idle."""

import asyncio
from collections.abc import Sequence
from contextlib import AsyncExitStack

import replog
from bench.errors import BenchError, WrongResult

from .replog_load import connect

IDLE_WORKERS = 100
_JOBS = 10
_QUIET_S = 0.25
_DEADLINE_S = 120.0


async def commands_per_job(endpoints: Sequence[str]) -> float:
    """Push jobs one at a time to idle workers, and return the mean number of commands that the cluster applied.

    The count includes the push, the acknowledgement, timers, and whatever the other workers send.

    Raises:
        BenchError: A job did not run exactly once, or the workers never stopped sending commands.
    """
    values = [b"%d" % number for number in range(_JOBS)]
    done: asyncio.Queue[bytes] = asyncio.Queue()
    async with AsyncExitStack() as stack:
        observer = await stack.enter_async_context(replog.connect(endpoints))
        producer, *workers = [await stack.enter_async_context(connect(endpoints)) for _ in range(1 + IDLE_WORKERS)]
        tasks = [asyncio.create_task(worker.work(done.put_nowait, ahead=0)) for worker in workers]
        try:
            async with asyncio.timeout(_DEADLINE_S):
                await producer.push(b"first")  # Opening the producer's session is not part of a job's cost.
                await done.get()
                before = await _settled_count(observer)
                finished = []
                for value in values:
                    await producer.push(value)
                    finished.append(await done.get())
                    after = await _settled_count(observer)
        except TimeoutError:
            raise BenchError(f"{_JOBS} jobs with idle workers did not settle within {_DEADLINE_S:.0f} s") from None
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
    if finished != values or not done.empty():
        raise WrongResult(f"the jobs {values} ran as {finished}, and {done.qsize()} more ran afterwards")
    return (after - before) / _JOBS


async def _settled_count(client: replog.Client) -> int:
    """Wait until the cluster has applied no command for a while, and return how many it has applied in all."""
    count = -1
    while (newer := (await client.status()).counters.get("commands_applied", 0)) != count:
        count = newer
        await asyncio.sleep(_QUIET_S)
    return count
