"""Fails a benchmark if a node has ended that it did not stop. The figures would be those of a smaller cluster."""

import signal as signals
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager, suppress
from typing import Any

import psutil  # type: ignore[import-untyped]

import replog
from replog.errors import leaves

from .errors import ChildFailed
from .systems import Cluster, stopped_pids


@asynccontextmanager
async def checked_cluster(**options: Any) -> AsyncIterator[replog.LocalCluster]:
    """Run ``replog.local_cluster``, and check a node's last process when it restarts and when the block ends."""
    async with replog.local_cluster(**options) as cluster:
        kill = cluster.kill
        start = cluster.start
        stopped = set[str]()

        def check(name: str) -> None:
            if name not in stopped and (code := cluster.exit_code(name)) is not None:
                tail = "\n".join(cluster.log_path(name).read_text(errors="replace").splitlines()[-3:])
                raise ChildFailed(f"the node {name} ended with exit code {code}, so the figures are invalid:\n{tail}")

        def kill_on_purpose(name: str, signal: signals.Signals = signals.SIGKILL) -> None:
            check(name)
            if signal in (signals.SIGKILL, signals.SIGTERM):
                stopped.add(name)
            kill(name, signal)

        async def restart(name: str, **changes: Any) -> None:
            check(name)
            await start(name, **changes)
            stopped.discard(name)

        vars(cluster).update(kill=kill_on_purpose, start=restart)
        with _checking(lambda: cluster.nodes, check):
            yield cluster


@asynccontextmanager
async def checked[C: Cluster](running: AbstractAsyncContextManager[C]) -> AsyncIterator[C]:
    """Enter ``System.running``, and check the servers when the block ends."""
    async with running as cluster:
        pids = dict(cluster.servers)

        def check(name: str) -> None:
            with suppress(psutil.NoSuchProcess):
                pid = pids[name]
                if pid in stopped_pids or psutil.Process(pid).status() != psutil.STATUS_ZOMBIE:
                    return
            raise ChildFailed(f"the node {name} ended during the benchmark, so the figures are invalid")

        with _checking(pids.keys, check):
            yield cluster


@contextmanager
def _checking(nodes: Callable[[], Iterable[str]], check: Callable[[str], None]) -> Iterator[None]:
    """Check the nodes when the block ends. If it fails, a node that has ended is the likely cause, so name it first."""
    try:
        yield
    except Exception as error:
        try:
            for name in nodes():
                check(name)
        except ChildFailed as ended:
            if (effect := str(next(leaves(error)))) != str(ended):
                raise ChildFailed(f"{ended}\nThe benchmark then failed: {effect}") from error
        raise
    for name in nodes():
        check(name)
