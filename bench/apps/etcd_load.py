"""The load generator of ``bench apps`` for etcd. It calls the server's lock API over gRPC.

aetcd's own ``Lock`` wakes every waiter at each release, and aetcd has no messages for the lock API. This module uses
three of its other messages, whose fields have the same numbers and wire types.
"""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Any

import aetcd
from aetcd.rpc.kv_pb2 import KeyValue
from aetcd.rpc.rpc_pb2 import AuthenticateResponse, RangeRequest

from bench.peers.etcd_python_load import CHANNEL_OPTIONS

from .generator import run_generator

_LEASE_S = 3600
"""One lease outlasts the load generator, so etcd pays for no renewal."""


class EtcdBackend:
    """A ``LockBackend`` on one connection with one lease."""

    def __init__(self, channel: Any, lease_id: int) -> None:
        self._lock = channel.unary_unary("/v3lockpb.Lock/Lock")
        self._unlock = channel.unary_unary("/v3lockpb.Lock/Unlock")
        self._lease_id = lease_id

    @asynccontextmanager
    async def hold(self, name: str) -> AsyncIterator[int]:
        request = KeyValue(key=name.encode(), create_revision=self._lease_id)  # LockRequest: name, lease
        reply = AuthenticateResponse.FromString(await self._lock(request.SerializeToString()))  # header, key
        yield reply.header.revision
        await self._unlock(RangeRequest(key=reply.token.encode()).SerializeToString())  # UnlockRequest: key


@asynccontextmanager
async def _connect(endpoints: Sequence[str]) -> AsyncIterator[EtcdBackend]:
    host, _, port = endpoints[0].rpartition(":")
    async with aetcd.Client(host, int(port), options=CHANNEL_OPTIONS) as client:
        lease = await client.lease(_LEASE_S)
        yield EtcdBackend(client.channel, lease.id)


if __name__ == "__main__":
    run_generator(_connect)
