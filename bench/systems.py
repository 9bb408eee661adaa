"""The interface of a system under test: start a cluster, find its leader and put load on it."""

import abc
import os
import signal
from collections.abc import Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path

import attrs

from .errors import BenchError
from .load.burst_runner import GeneratorCommand
from .load.generator_events import During
from .load.plan import LoadPlan
from .load.window_results import Measurement

stopped_pids: set[int] = set()
"""The servers that the benchmark has ended on purpose."""


@attrs.frozen
class Host:
    """The network location of one server: loopback or a network namespace.

    Attributes:
        address: The IP address that the server listens on.
        enter: The command prefix that runs a program in the host's network namespace.
    """

    address: str = "127.0.0.1"
    enter: tuple[str, ...] = ()


LOOPBACK = Host()
REPLICAS_FOLDER = "replicas"
"""The subdirectory in which a replog cluster on loopback keeps its nodes' data directories."""


class Cluster(abc.ABC):
    """A running cluster."""

    @property
    @abc.abstractmethod
    def servers(self) -> Mapping[str, int]:
        """The process id of each server, by name."""

    @abc.abstractmethod
    async def leader(self, *, without: str = "") -> str:
        """Wait until the cluster has a leader, and return the leader's name.

        Args:
            without: A server not to query, because it is suspended or partitioned.

        Raises:
            ChildFailed: No leader was elected in time.
        """

    @abc.abstractmethod
    async def measure(self, plan: LoadPlan, *, during: During | None = None) -> Measurement:
        """Run a load generator process against the cluster for one window, and return the measurement."""

    async def generator(self, plan: LoadPlan) -> GeneratorCommand:
        """Return the command line of a load generator that runs ``plan`` in short bursts on request (``--slices``).

        A system that needs a new cluster for every measurement (``needs_fresh_cluster``) need not implement this,
        because the benchmark calls ``measure`` for each of its bursts instead.
        """
        raise BenchError(f"{type(self).__name__} has no load generator that supports interleaved runs (--slices).")

    def prepare_slice(self) -> None:  # noqa: B027 - most systems need nothing
        """Give the servers what they would have after running for a long time. This runs before a sustained slice."""

    def kill(self, server: str) -> None:
        """Kill a server with SIGKILL, which closes its sockets."""
        stopped_pids.add(pid := self.servers[server])
        os.kill(pid, signal.SIGKILL)

    def stop(self, server: str) -> None:
        """Suspend a server with SIGSTOP. Its sockets stay open, as with a stalled disk or a frozen host."""
        os.kill(self.servers[server], signal.SIGSTOP)

    def resume(self, server: str) -> None:
        """Resume a suspended server with SIGCONT."""
        os.kill(self.servers[server], signal.SIGCONT)


class System(abc.ABC):
    """A replicated system that the benchmarks can start and measure, such as replog or etcd."""

    name: str
    durability: str
    """A description of what is on disk when the system acknowledges a write, in the benchmarked configuration."""
    asked: str
    """A description of which servers the clients connect to. Going through a follower costs an extra network hop."""
    works: Sequence[str] = ("put",)
    """The values of ``LoadPlan.work`` that the system's load generator supports."""
    needs_fresh_cluster: bool = False
    """Whether the system slows down as it accumulates data, so that each measurement needs a new cluster."""
    is_jit_compiled: bool = False
    """Whether the system is JIT-compiled, like Java, and so speeds up during its first seconds under load."""
    settles_s: float = 1.0
    """Seconds for which the leader must stay the same before a resumed cluster counts as stable."""
    stop_gap_s_max: float = 4.0
    """The longest time the system may take to detect a suspended leader. A SIGSTOP measurement must last longer."""

    @abc.abstractmethod
    def missing(self) -> str | None:
        """Return the reason why the system cannot be measured on this machine, or None if it can."""

    @abc.abstractmethod
    def version(self) -> str:
        """Return the installed version of the system."""

    def about(self) -> dict[str, str]:
        """Return the system's description for the result file."""
        return {"version": self.version(), "durability": self.durability, "asked": self.asked}

    @abc.abstractmethod
    def running(self, folder: Path, hosts: Sequence[Host]) -> AbstractAsyncContextManager[Cluster]:
        """Run a cluster with one server per host and its data in ``folder``, for the duration of an ``async with``
        block.
        """
