"""The watch benchmarks: clusters with watchers attached, and the delay from a write's reply to its event."""

from __future__ import annotations

import base64
import json
import random
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import NamedTuple

import trio

import replog
from bench.child_process import python_command, started
from bench.errors import ChildFailed
from bench.interleaving import round_orders
from bench.load.put_machine import encode_put
from bench.peers.etcd import Etcd
from bench.replog_system import Replog, ReplogCluster
from bench.systems import LOOPBACK, Host

_KEY, _VALUE = b"watched", b"v" * 175
_START_S_MAX = 60.0
_WRITES_PER_SLICE = 25
_IDLE_S = 0.005
"""The pause before each write, so that the cluster is idle."""


class Watched(Replog):
    """A system under test: replog, plus a process that keeps ``count`` watches open over ``connections`` clients."""

    def __init__(self, name: str, count: int, connections: int) -> None:
        super().__init__()
        self.name = name
        self._arguments = str(count), str(connections)

    @asynccontextmanager
    async def running(self, folder: Path, hosts: Sequence[Host]) -> AsyncIterator[ReplogCluster]:
        async with super().running(folder, hosts) as cluster:
            await cluster.leader()
            words = python_command("bench.load.watchers", ",".join(cluster.endpoints), *self._arguments)
            with started(words, log_path=folder / "watchers.log", has_pipes=True) as child:
                await child.read_line(_START_S_MAX)
                yield cluster
                if not child.is_running:
                    raise ChildFailed(
                        f"the watch clients of {self.name!r} exited during the measurement; see watchers.log"
                    )


class EventDelay(NamedTuple):
    """The seconds until a watcher saw one write, counted from the write's reply and from its request.

    ``after_reply_s`` is negative if the watcher saw the write before the writer got its reply.
    """

    after_reply_s: float
    after_request_s: float


class _Probe(NamedTuple):
    """The two calls that measure a system's watch latency: one writes a key, the other waits for the watch event."""

    write: Callable[[], Awaitable[object]]
    next_event: Callable[[], Awaitable[object]]


async def measure_event_delays(folder: Path, slices: int) -> dict[str, list[EventDelay]]:
    """Measure replog, and etcd if it is installed, in alternating slices of single writes."""
    async with AsyncExitStack() as stack:
        probes = {"replog": await stack.enter_async_context(_replog_probe(folder))}
        if Etcd().program.exists():
            probes["etcd"] = await stack.enter_async_context(_etcd_probe(folder))
        delays: dict[str, list[EventDelay]] = {name: [] for name in probes}
        for order in round_orders(list(probes), slices, random.Random()):
            for name in order:
                delays[name] += [await _one_write(probes[name]) for _ in range(_WRITES_PER_SLICE)]
    return delays


async def _one_write(probe: _Probe) -> EventDelay:
    arrivals: list[float] = []

    async def listen() -> None:
        await probe.next_event()
        arrivals.append(time.perf_counter())

    with trio.fail_after(_START_S_MAX):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(listen)
            await trio.sleep(_IDLE_S)
            asked_s = time.perf_counter()
            await probe.write()
            replied_s = time.perf_counter()
    return EventDelay(arrivals[0] - replied_s, arrivals[0] - asked_s)


@asynccontextmanager
async def _replog_probe(folder: Path) -> AsyncIterator[_Probe]:
    async with (
        Replog().running(folder, [LOOPBACK] * 3) as cluster,
        replog.connect(cluster.endpoints) as client,
        client.watch(_KEY) as watch,
    ):
        await anext(watch)
        yield _Probe(lambda: client.submit(encode_put(_KEY, _VALUE)), watch.__anext__)


@asynccontextmanager
async def _etcd_probe(folder: Path) -> AsyncIterator[_Probe]:
    """Start an etcd cluster, and yield functions that write a key and wait for its watch event, to measure the delay.

    Both use the leader's JSON gateway, so its overhead affects the reply and the event alike.
    """
    key, value = (base64.b64encode(data).decode() for data in (_KEY, _VALUE))
    async with Etcd().running(folder, [LOOPBACK] * 3) as cluster:
        host, _, port = cluster.endpoint(await cluster.leader()).rpartition(":")
        async with (
            await trio.open_tcp_stream(host, int(port)) as writes,
            await trio.open_tcp_stream(host, int(port)) as events,
        ):

            async def write() -> None:
                await _post(writes, "/v3/kv/put", {"key": key, "value": value})
                await _read_until(writes, b'"raft_term"')

            await _post(events, "/v3/watch", {"create_request": {"key": key}})
            await _read_until(events, b'"created"')
            yield _Probe(write, lambda: _read_until(events, b'"events"'))


async def _post(stream: trio.SocketStream, path: str, content: object) -> None:
    body = json.dumps(content)
    await stream.send_all(f"POST {path} HTTP/1.1\r\nHost: etcd\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())


async def _read_until(stream: trio.SocketStream, marker: bytes) -> None:
    received = b""
    while marker not in received:
        if not (data := await stream.receive_some()):
            raise ChildFailed(f"etcd closed the connection after sending {received!r:.200}")
        received += data
