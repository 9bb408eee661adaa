"""The load generator of ``bench log`` for NATS JetStream. With ``--prepare ADDRESS...`` it only creates the stream."""

import asyncio
import sys
import uuid
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Any

import nats
from nats.js import api

from .log_workloads import OnRecord, run_log_generator

_STREAM = "events"
_TIMEOUT_S = 10.0


class _NatsLog:
    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self._jetstream = connection.jetstream(timeout=_TIMEOUT_S)

    async def append(self, value: bytes) -> object:
        return await self._jetstream.publish(_STREAM, value)

    async def extend(self, values: list[bytes]) -> object:
        """Publish an atomic batch. The server acknowledges only its last message."""
        batch = {"Nats-Batch-Id": uuid.uuid4().hex}
        for number, value in enumerate(values[:-1], 1):
            await self._connection.publish(_STREAM, value, headers=batch | {"Nats-Batch-Sequence": str(number)})
        commit = batch | {"Nats-Batch-Sequence": str(len(values)), "Nats-Batch-Commit": "1"}
        return await self._jetstream.publish(_STREAM, values[-1], headers=commit)

    async def last_position(self) -> int:
        return int((await self._jetstream.stream_info(_STREAM)).state.last_seq)

    async def follow(self, after: int, on_record: OnRecord) -> None:
        """Read with an ordered consumer, which is not replicated and needs no acknowledgements."""

        async def on_message(message: Any) -> None:
            # The reply subject has the stream's sequence number. ``message.metadata`` would parse all its fields.
            on_record(int(message.reply.rsplit(".", 4)[1]), message.data)

        config = api.ConsumerConfig(deliver_policy=api.DeliverPolicy.BY_START_SEQUENCE, opt_start_seq=after + 1)
        subscription = await self._jetstream.subscribe(
            _STREAM, stream=_STREAM, cb=on_message, config=config, ordered_consumer=True
        )
        try:
            await asyncio.Event().wait()
        finally:
            await subscription.unsubscribe()


@asynccontextmanager
async def _connect(endpoints: Sequence[str]) -> AsyncIterator[_NatsLog]:
    async with await nats.connect(f"nats://{endpoints[0]}") as connection:
        yield _NatsLog(connection)


async def _create_stream(endpoints: Sequence[str]) -> None:
    async with await nats.connect(f"nats://{endpoints[0]}", reconnect_time_wait=0.2) as connection:
        while True:
            try:
                await connection.jetstream(timeout=1).add_stream(
                    name=_STREAM, storage=api.StorageType.FILE, num_replicas=len(endpoints), allow_atomic=True
                )
            except nats.errors.Error:  # The servers have not elected a leader yet.
                await asyncio.sleep(0.2)
            else:
                print("created", flush=True)
                return


if __name__ == "__main__":
    if sys.argv[1] == "--prepare":
        asyncio.run(_create_stream(sys.argv[2:]))
    else:
        run_log_generator(_connect)
