"""A service with a queue, and a worker whose class is older than the cluster's.

python -m tests.system.processes.pool_worker ENDPOINT ...
"""

from __future__ import annotations

import asyncio
import os
import sys
from datetime import timedelta
from typing import Literal

import replog
from replog.recipes import Queue

LIMIT = timedelta(seconds=3)
EXIT_CODE = 7


class Pool(replog.Service):
    tasks = Queue[Literal["work", "hang", "exit", "unknown"]](
        lease=LIMIT, attempts_max=3, backoff=timedelta(milliseconds=50), time_limit=LIMIT
    )
    done = replog.Table[int, bool]()

    @replog.command
    def finish(self, id: int) -> None:
        self.done[id] = True

    @replog.query
    def finished(self) -> list[int]:
        return list(self.done)


class EarlierPool(replog.Service):
    tasks = Queue[Literal["work", "hang", "exit"]]()


async def main() -> None:
    async with replog.connect(sys.argv[1:]) as client:
        async for job in EarlierPool.tasks.jobs(client):
            async with job:
                if job.value == "hang":
                    await asyncio.Event().wait()
                if job.value == "exit":
                    os._exit(EXIT_CODE)
                await client.call(Pool.finish, job.id)


if __name__ == "__main__":
    asyncio.run(main())
