"""Run PySyncObj as a system under test: in memory, with callers inside a node and a batch sent every millisecond.

This is the library's fastest configuration, because it has no client connection and never writes to disk.
"""

import importlib.metadata
import importlib.util
import json
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import ExitStack, aclosing, asynccontextmanager, suppress
from pathlib import Path

import attrs
import trio

from bench.child_process import Child, free_ports, python_command, started
from bench.errors import ChildFailed
from bench.load.generator_events import During, follow_window
from bench.load.plan import LoadPlan
from bench.load.window_results import Measurement
from bench.systems import Cluster, Host, System

_START_S_MAX = 30.0


class PySyncObjCluster(Cluster):
    """A running PySyncObj cluster. Each node process accepts ``status`` and ``load`` requests on stdin."""

    def __init__(self, nodes: Mapping[str, Child]) -> None:
        self._nodes = nodes
        self._loading = ""

    @property
    def servers(self) -> Mapping[str, int]:
        return {name: child.pid for name, child in self._nodes.items()}

    async def wait_until_connected(self) -> None:
        """Wait until every node is connected to all others. Raise ``ChildFailed`` if a node exits or takes too long.

        Two nodes can elect a leader earlier. The third would then do no work, or depose that leader during a trial.
        """
        with trio.move_on_after(_START_S_MAX):
            while not all([await _reports(child, "is_connected") for child in self._nodes.values()]):
                for child in self._nodes.values():
                    child.check_running()
                await trio.sleep(0.1)
            return
        raise ChildFailed(f"PySyncObj: the nodes did not connect to each other within {_START_S_MAX:.0f} s")

    async def leader(self, *, without: str = "") -> str:
        """Poll the nodes until one reports that it is the leader, and return its name.

        The node that is generating load cannot be polled. If no other node is the leader, raise ``ChildFailed``
        immediately.
        """
        with trio.move_on_after(_START_S_MAX):
            while True:
                for name, child in self._nodes.items():
                    if (
                        name not in (self._loading, without)
                        and child.is_running
                        and await _reports(child, "is_leading")
                    ):
                        return name
                if self._loading:
                    raise ChildFailed(
                        f"PySyncObj: cannot find the leader: {self._loading} generates the load and cannot be polled, "
                        "and no other node reports that it is the leader"
                    )
                await trio.sleep(0.1)
        raise ChildFailed(f"PySyncObj: no leader was elected within {_START_S_MAX:.0f} s")

    async def measure(self, plan: LoadPlan, *, during: During | None = None) -> Measurement:
        """Generate load inside the leader's process, which is fastest, or inside a follower in a failover trial."""
        leader = await self.leader()
        followers = [name for name, child in self._nodes.items() if name != leader and child.is_running]
        self._loading = followers[0] if during else leader
        caller = self._nodes[self._loading]
        caller.say(json.dumps({"do": "load", "plan": attrs.asdict(plan)}))
        try:
            return await follow_window(
                caller, plan, system="pysyncobj", servers=self.servers, is_client_separate=False, during=during
            )
        finally:
            self._loading = ""


async def _reports(child: Child, fact: str) -> bool:
    """Ask a node for one fact of its status. Return False if the node has exited."""
    with suppress(BrokenPipeError):
        child.say(json.dumps({"do": "status"}))
    async with aclosing(child.lines()) as lines:
        async for line in lines:
            return bool(json.loads(line)[fact])
    return False


class PySyncObj(System):
    """PySyncObj from PyPI."""

    name = "pysyncobj"
    durability = "none: memory only, never synced"
    asked = "the leader, from inside its process"
    needs_fresh_cluster = True  # its log is one list; throughput drops to a tenth after ten seconds of load

    def missing(self) -> str | None:
        if importlib.util.find_spec("pysyncobj") is None:
            return "pysyncobj is not installed; `make env` installs it"
        return None

    def version(self) -> str:
        return importlib.metadata.version("pysyncobj")

    @asynccontextmanager
    async def running(self, folder: Path, hosts: Sequence[Host]) -> AsyncIterator[PySyncObjCluster]:
        addresses = [f"{host.address}:{port}" for host, port in zip(hosts, free_ports(len(hosts)), strict=True)]
        with ExitStack() as stack:
            nodes = {}
            for number, (host, address) in enumerate(zip(hosts, addresses, strict=True), start=1):
                name = f"pysyncobj{number}"
                others = [each for each in addresses if each != address]
                command = [*host.enter, *python_command("bench.peers.pysyncobj_node", address, *others)]
                nodes[name] = stack.enter_context(started(command, log_path=folder / f"{name}.log", has_pipes=True))
            cluster = PySyncObjCluster(nodes)
            await cluster.wait_until_connected()
            await cluster.leader()
            yield cluster
