"""The watch benchmarks: clusters with watchers attached, and the delay from a write's reply to its event."""

import random
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import NamedTuple

import trio

import replog
from bench.child_process import Child, python_command, started
from bench.errors import ChildFailed
from bench.interleaving import round_orders
from bench.load.etcd_json import connect_to_gateway, post, read_until
from bench.load.event_times import WATCHED_KEY
from bench.load.put_machine import encode_put
from bench.node_exits import checked
from bench.peers.etcd import Etcd
from bench.replog_system import Replog, ReplogCluster
from bench.systems import LOOPBACK, Host

_VALUE = b"v" * 175
_START_S_MAX = 60.0
_WRITES_PER_SLICE = 25
_IDLE_S = 0.005
"""The pause before each write, so that the cluster is idle."""


class Watched(Replog):
    """A system under test: replog, plus a process that keeps ``count`` watches open over ``connections`` clients.

    With ``is_idle``, each watches a key of its own that is never written.
    """

    def __init__(self, name: str, count: int, connections: int, *, is_idle: bool = False) -> None:
        super().__init__()
        self.name = name
        self._arguments = str(count), str(connections), "idle" if is_idle else "busy"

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
    """The seconds until the last watcher saw one write, counted from the write's reply and from its request.

    ``after_reply_s`` is negative if the watcher saw the write before the writer got its reply.
    """

    after_reply_s: float
    after_request_s: float


class _Probe(NamedTuple):
    """A function that writes the watched key, and the process that watches it.

    The watcher needs its own process. In the writer's event loop, the reply and the event arrive in one poll, and trio
    runs the two tasks in random order. The median delay would then be that of a coin toss.
    """

    write: Callable[[], Awaitable[object]]
    watcher: Child


async def measure_event_delays(folder: Path, slices: int, watchers: int) -> dict[str, list[EventDelay]]:
    """Measure replog, and etcd if it is installed, in alternating slices of single writes."""
    async with AsyncExitStack() as stack:
        probes = {"replog": await stack.enter_async_context(_replog_probe(folder, watchers))}
        if Etcd().program.exists():
            probes["etcd"] = await stack.enter_async_context(_etcd_probe(folder, watchers))
        delays: dict[str, list[EventDelay]] = {name: [] for name in probes}
        for order in round_orders(list(probes), slices, random.Random()):
            for name in order:
                delays[name] += [await _one_write(probes[name]) for _ in range(_WRITES_PER_SLICE)]
    return delays


async def _one_write(probe: _Probe) -> EventDelay:
    await trio.sleep(_IDLE_S)
    with trio.fail_after(_START_S_MAX):
        asked_s = time.monotonic()
        await probe.write()
        replied_s = time.monotonic()
    arrived_s = float(await probe.watcher.read_line(_START_S_MAX))
    return EventDelay(arrived_s - replied_s, arrived_s - asked_s)


@asynccontextmanager
async def _watcher(system: str, endpoints: str, folder: Path, count: int) -> AsyncIterator[Child]:
    words = python_command("bench.load.event_times", system, endpoints, str(count))
    with started(words, log_path=folder / f"{system}-watcher.log", has_pipes=True) as child:
        await child.read_line(_START_S_MAX)
        yield child


@asynccontextmanager
async def _replog_probe(folder: Path, watchers: int) -> AsyncIterator[_Probe]:
    async with (
        checked(Replog().running(folder, [LOOPBACK] * 3)) as cluster,
        replog.connect(cluster.endpoints) as client,
        _watcher("replog", ",".join(cluster.endpoints), folder, watchers) as watcher,
    ):
        yield _Probe(lambda: client.submit(encode_put(WATCHED_KEY, _VALUE)), watcher)


@asynccontextmanager
async def _etcd_probe(folder: Path, watchers: int) -> AsyncIterator[_Probe]:
    """Start an etcd cluster with a writer and watchers.

    All use the leader's JSON gateway, so its overhead affects the reply and the event alike.
    """
    async with checked(Etcd().running(folder, [LOOPBACK] * 3)) as cluster:
        leader = cluster.endpoint(await cluster.leader())
        async with await connect_to_gateway(leader) as stream, _watcher("etcd", leader, folder, watchers) as watcher:

            async def write() -> None:
                await post(stream, "/v3/kv/put", {"key": WATCHED_KEY, "value": _VALUE})
                await read_until(stream, b'"raft_term"')

            yield _Probe(write, watcher)
