"""Fails a benchmark if a node has ended that it did not stop. The figures would be those of a smaller cluster."""

from __future__ import annotations

import signal as signals
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from typing import Any, TypeVar

import psutil  # type: ignore[import-untyped]

import replog

from .errors import ChildFailed
from .systems import Cluster, stopped_pids

_Cluster = TypeVar("_Cluster", bound=Cluster)


@asynccontextmanager
async def checked_cluster(**options: Any) -> AsyncIterator[replog.LocalCluster]:
    """Run ``replog.local_cluster``, and check a node's last process when it restarts and when the block ends."""
    async with replog.local_cluster(**options) as cluster:
        kill, start, stopped = cluster.kill, cluster.start, set[str]()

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
        yield cluster
        for name in cluster.nodes:
            check(name)


@asynccontextmanager
async def checked(running: AbstractAsyncContextManager[_Cluster]) -> AsyncIterator[_Cluster]:
    """Enter ``System.running``, and check the servers when the block ends."""
    async with running as cluster:
        pids = dict(cluster.servers)
        yield cluster
        for name, pid in pids.items():
            with suppress(psutil.NoSuchProcess):
                if pid in stopped_pids or psutil.Process(pid).status() != psutil.STATUS_ZOMBIE:
                    continue
            raise ChildFailed(f"the node {name} ended during the benchmark, so the figures are invalid")
