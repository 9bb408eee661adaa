"""A scheduler with three instances: a periodic job runs on one of them, until its entry expires.

Format the data directories once (README.md), and start each instance with its own directory:

    REPLOG_DATA_DIR=data/n1 python scheduler.py

Timers are part of the replicated state, so no run is lost or doubled when an instance dies. A run that was interrupted
is delivered again with the same id. Its effect is a file named by that id, so the effect happens once.
"""

import asyncio
from datetime import timedelta
from pathlib import Path

import replog
from replog.recipes import KV, Queue


class Scheduler(replog.Service):
    due = Queue[str](lease=timedelta(seconds=5))
    periods = KV[timedelta]()

    @replog.command
    def schedule(self, name: str, every: timedelta, ttl: timedelta) -> None:
        """Run a job periodically until ``ttl`` has passed. Scheduling it again renews the entry."""
        if self.periods.get(name) != every:  # a renewal must not postpone the next run
            self.after(every, self.fire, name)
        self.periods.put(name, every, ttl)

    @replog.command(internal=True)
    def fire(self, name: str) -> None:
        """A timer is identified by its command and arguments. This one takes only the name, so a job has one timer."""
        if (every := self.periods.get(name)) is not None:
            self.due.push(name)
            self.after(every, self.fire, name)


async def main() -> None:
    async with replog.open_replica("cluster.toml", Scheduler()) as replica:
        async for term in replica.leadership():
            async with term:  # cancelled when this instance no longer leads
                await replica.call(Scheduler.schedule, "report", every=timedelta(seconds=1), ttl=timedelta(hours=1))
                async for job in Scheduler.due.jobs(replica):
                    async with job:  # acknowledged if the block succeeds, and otherwise retried
                        await asyncio.to_thread(Path(f"{job.value}-{job.id}.txt").write_text, f"fence {term.fence}\n")


if __name__ == "__main__":
    asyncio.run(main())
