"""A running cluster of etcd or NATS, whose servers can each be asked whether they lead."""

import abc
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

import attrs
import trio

from bench.child_process import Child, started
from bench.errors import ChildFailed
from bench.load.burst_runner import GeneratorCommand
from bench.load.generator_events import During, follow_window
from bench.load.plan import LoadPlan
from bench.load.window_results import Measurement
from bench.systems import Cluster

_ELECTION_S_MAX = 30.0


@attrs.frozen
class Server(abc.ABC):
    """One process of another system. Clients connect to ``address``."""

    name: str
    address: str
    child: Child

    @abc.abstractmethod
    def is_leading(self) -> bool:
        """Ask the server whether it is the leader. The call blocks."""


@attrs.frozen
class PeerCluster(Cluster):
    """The servers of another system. Load goes to the leader, or to the other servers if a fault will hit it.

    Connecting to the leader saves a network hop. In a failover trial, a client of a hung leader would wait for its own
    deadline, which would hide the cluster's failover time.
    """

    _system: str
    _members: Sequence[Server]
    _command: Callable[[LoadPlan, Sequence[str], Path], GeneratorCommand]
    _folder: Path

    @property
    def servers(self) -> Mapping[str, int]:
        return {member.name: member.child.pid for member in self._members}

    def endpoint(self, name: str) -> str:
        return next(member.address for member in self._members if member.name == name)

    async def leader(self, *, without: str = "") -> str:
        with trio.move_on_after(_ELECTION_S_MAX):
            while True:
                for member in (each for each in self._members if each.name != without):
                    if member.child.is_running and await trio.to_thread.run_sync(member.is_leading):
                        return member.name
                await trio.sleep(0.1)
        raise ChildFailed(f"{self._system}: no leader was elected within {_ELECTION_S_MAX:.0f} s")

    async def generator(self, plan: LoadPlan, *, avoids_leader: bool = False) -> GeneratorCommand:
        leader = await self.leader()
        endpoints = [member.address for member in self._members if (member.name == leader) != avoids_leader]
        return self._command(plan, endpoints, self._folder)

    async def measure(self, plan: LoadPlan, *, during: During | None = None) -> Measurement:
        load = await self.generator(plan, avoids_leader=bool(during))
        with started(load.words, log_path=load.log_path, has_pipes=True, environment=load.environment) as child:
            return await follow_window(child, plan, system=self._system, servers=self.servers, during=during)
