"""etcd in emulated regions, through the gRPC stubs of aetcd."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Any

import grpc
from aetcd import rpc

from bench.peers.etcd import EtcdLocks
from bench.peers.etcd_python_load import CHANNEL_OPTIONS

from .deployment import Calls, Deployment
from .regions import Region

_PEER_BASE_PORT = 7200
_SNAPSHOT_ENTRIES = 6000
"""After this many entries etcd compacts its log, apart from the last 5,000. Its default is 100,000."""
_CALLERS = 100


class EtcdDeployment(Deployment):
    def _peer_url(self, node: str) -> str:
        return f"https://{self.address(node, _PEER_BASE_PORT)}"

    def _serve(self, node: str, state: str) -> None:
        certificate = self.folder.parent / "etcd.crt"
        key = self.folder.parent / "etcd.key"
        tls = {"cert-file": certificate, "key-file": key, "trusted-ca-file": certificate, "client-cert-auth": "true"}
        flags = {
            "name": node,
            "data-dir": self.folder / node,
            "logger": "zap",
            **dict.fromkeys(("listen-client-urls", "advertise-client-urls"), f"https://{self.address(node)}"),
            **dict.fromkeys(("listen-peer-urls", "initial-advertise-peer-urls"), self._peer_url(node)),
            "initial-cluster": ",".join(f"{each}={self._peer_url(each)}" for each in self._places),
            "initial-cluster-state": state,
            "snapshot-count": _SNAPSHOT_ENTRIES,
            "strict-reconfig-check": "false",  # A new cluster would refuse a new member for five seconds.
            **{side + name: value for side in ("", "peer-") for name, value in tls.items()},
        }
        self._spawn(node, EtcdLocks().program, *(f"--{name}={value}" for name, value in flags.items()))

    def _channel(self, node: str) -> Any:
        certificate, key = ((self.folder.parent / name).read_bytes() for name in ("etcd.crt", "etcd.key"))
        credentials = grpc.ssl_channel_credentials(certificate, key, certificate)
        options = [*CHANNEL_OPTIONS.items(), ("grpc.max_receive_message_length", -1)]
        return grpc.aio.secure_channel(self.address(node), credentials, options)

    async def _status(self, node: str) -> Any:
        async with self._channel(node) as channel:
            return await rpc.MaintenanceStub(channel).Status(rpc.StatusRequest())

    async def start(self) -> None:
        for node in self._places:
            self._serve(node, "new")
        while True:
            await self.pause()
            with suppress(grpc.RpcError):
                nodes = {(await self._status(node)).header.member_id: node for node in self._places}
                first = await self._status("n1")
                if first.leader == first.header.member_id:
                    return
                async with self._channel(nodes.get(first.leader, "n1")) as channel:
                    await rpc.MaintenanceStub(channel).MoveLeader(
                        rpc.MoveLeaderRequest(targetID=first.header.member_id)
                    )

    async def term(self) -> object:
        return (await self._status("n1")).raftTerm

    async def join(self, node: str, region: Region) -> None:
        self._places[node] = region
        async with self._channel("n1") as channel:
            await rpc.ClusterStub(channel).MemberAdd(rpc.MemberAddRequest(peerURLs=[self._peer_url(node)]))
            kv = rpc.KVStub(channel)
            for _ in range(_SNAPSHOT_ENTRIES // _CALLERS):
                await asyncio.gather(*(kv.Put(rpc.PutRequest(key=b"filler")) for _ in range(_CALLERS)))
        self._serve(node, "existing")
        while not self._has_logged(node, "starting local member"):
            await self.pause()

    def has_installed_snapshot(self, node: str) -> bool:
        return self._has_logged(node, "applied snapshot")

    @asynccontextmanager
    async def connect(self) -> AsyncIterator[Calls]:
        async with self._channel("n1") as channel:
            kv = rpc.KVStub(channel)
            yield Calls(partial(_put, kv), partial(_get, kv), partial(_scan, kv))

    async def read_at(self, node: str, keys: Sequence[int]) -> list[bytes | None] | None:
        with suppress(grpc.RpcError):
            async with self._channel(node) as channel:
                return [await _get(rpc.KVStub(channel), key, is_stale=True) for key in keys]
        return None


async def _put(kv: Any, key: int, value: bytes) -> None:
    await kv.Put(rpc.PutRequest(key=b"%08d" % key, value=value))


async def _get(kv: Any, key: int, *, is_stale: bool = False) -> bytes | None:
    reply = await kv.Range(rpc.RangeRequest(key=b"%08d" % key, serializable=is_stale))
    return bytes(reply.kvs[0].value) if reply.kvs else None


async def _scan(kv: Any) -> list[bytes]:
    return [row.value for row in (await kv.Range(rpc.RangeRequest(key=b"0", range_end=b"1"))).kvs]
