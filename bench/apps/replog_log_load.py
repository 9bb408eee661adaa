"""The load generator of ``bench log`` for a remote client of replog."""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager

import replog
from bench.load.log_service import Events

from .log_workloads import OnRecord, run_log_generator


class _ReplogLog:
    def __init__(self, client: replog.Client) -> None:
        self._client = client

    async def append(self, value: bytes) -> object:
        return await self._client.call(Events.events.append, value)

    async def extend(self, values: list[bytes]) -> object:
        return await self._client.call(Events.events.extend, values)

    async def last_position(self) -> int:
        return await self._client.call(Events.events.last_position)

    async def follow(self, after: int, on_record: OnRecord) -> None:
        async with Events.events.follow(self._client, after=after) as records:
            async for record in records:
                on_record(record.position, record.value)


@asynccontextmanager
async def _connect(endpoints: Sequence[str]) -> AsyncIterator[_ReplogLog]:
    async with replog.connect(endpoints) as client:
        yield _ReplogLog(client)


if __name__ == "__main__":
    run_log_generator(_connect)
