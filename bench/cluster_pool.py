"""Keep several clusters started, and suspend all but the one being measured.

Idle clusters use CPU: etcd's and ZooKeeper's heartbeats take 2 to 4 % of a core, and PySyncObj's polling takes most of
one. A cluster is therefore suspended with SIGSTOP and resumed for its measurement window. Unlike a restart, this
preserves a Java server's JIT-compiled code.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import attrs
import trio

from .node_exits import checked
from .systems import LOOPBACK, Cluster, Host, System

_POLL_INTERVAL_S = 0.1

type Prepare = Callable[[Cluster], Awaitable[None]]


async def nothing(_cluster: Cluster) -> None:
    """Leave the cluster as it started. This is the default preparation step."""


@attrs.frozen(eq=False)
class Setup:
    """The specification of one cluster to measure.

    Attributes:
        prepare: Called once after the cluster has started, for example to fill it with data.
        copy_of: The directory of a stopped replog cluster. In an interleaved run, each cluster starts on a copy of it.
    """

    system: System
    replicas: int = 3
    prepare: Prepare = nothing
    copy_of: Path | None = None

    @property
    def hosts(self) -> list[Host]:
        return [LOOPBACK] * self.replicas


class ClusterPool:
    """A set of clusters that are suspended with SIGSTOP, so that they use no CPU while another one is measured.

    ``open_cluster_pool`` creates the pool. The method ``on`` resumes one cluster for a measurement.
    """

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._clusters: dict[Setup, Cluster] = {}
        self._starts = 0

    async def start(self, setup: Setup, stack: AsyncExitStack) -> None:
        """Start and prepare a cluster, then suspend it. ``stack`` shuts the cluster down."""
        if setup.system.needs_fresh_cluster:
            return
        cluster = await stack.enter_async_context(checked(setup.system.running(self._fresh_folder(setup), setup.hosts)))
        self._clusters[setup] = cluster
        stack.callback(_resume, cluster)
        await setup.prepare(cluster)
        _suspend(cluster)

    def _fresh_folder(self, setup: Setup) -> Path:
        self._starts += 1
        folder = self._folder / f"{setup.system.name}-{self._starts}"
        folder.mkdir()
        return folder

    @asynccontextmanager
    async def on(self, setup: Setup) -> AsyncIterator[Cluster]:
        """Provide a running cluster with a stable leader for one measurement window."""
        if setup.system.needs_fresh_cluster:
            async with checked(setup.system.running(self._fresh_folder(setup), setup.hosts)) as cluster:
                await setup.prepare(cluster)
                yield cluster
            return
        cluster = self._clusters[setup]
        _resume(cluster)
        try:
            await wait_until_settled(cluster, setup.system.settles_s)
            yield cluster
        finally:
            _suspend(cluster)


@asynccontextmanager
async def open_cluster_pool(setups: Sequence[Setup], folder: Path) -> AsyncIterator[ClusterPool]:
    """Start the clusters one at a time, suspending each before the next starts, and yield the pool."""
    async with AsyncExitStack() as stack:
        pool = ClusterPool(folder)
        for setup in setups:
            await pool.start(setup, stack)
        yield pool


async def wait_until_settled(cluster: Cluster, seconds: float) -> None:
    """Wait until one server has been leader for ``seconds``. A resumed cluster may hold an election first."""
    leader = await cluster.leader()
    since = trio.current_time()
    while trio.current_time() < since + seconds:
        await trio.sleep(_POLL_INTERVAL_S)
        if (now_leading := await cluster.leader()) != leader:
            leader = now_leading
            since = trio.current_time()


def _suspend(cluster: Cluster) -> None:
    for server in cluster.servers:
        cluster.stop(server)


def _resume(cluster: Cluster) -> None:
    for server in cluster.servers:
        cluster.resume(server)
