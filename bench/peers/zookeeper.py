"""Run Debian's ZooKeeper as a system under test, with its defaults: each write is fsynced before the reply."""

import shutil
import socket
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import ExitStack, asynccontextmanager
from pathlib import Path

import attrs
import trio

from bench.child_process import Child, free_ports, started
from bench.errors import ChildFailed
from bench.load.burst_runner import GeneratorCommand
from bench.load.generator_events import During
from bench.load.plan import LoadPlan
from bench.load.window_results import Measurement
from bench.systems import Cluster, Host, System

from .generators import generator_command, measure_with, missing_parts, package_version

_GENERATOR = "zookeeper_load"
_JAR = Path("/usr/share/java/zookeeper.jar")
_START_S_MAX = 60.0


@attrs.frozen
class _Server:
    name: str
    address: str
    port: int
    child: Child

    def mode(self) -> str:
        """Return the mode that the server reports, ``leader`` or ``follower``, or an empty string if it does not
        respond.
        """
        try:
            with socket.create_connection((self.address, self.port), timeout=2.0) as connection:
                connection.sendall(b"srvr")
                answer = b"".join(iter(lambda: connection.recv(4096), b"")).decode()
        except OSError:
            return ""
        modes = [line.split(":")[1].strip() for line in answer.splitlines() if line.startswith("Mode:")]
        return modes[0] if modes else ""


class ZooKeeperCluster(Cluster):
    """A running ZooKeeper ensemble."""

    def __init__(self, members: list[_Server], folder: Path) -> None:
        self._members = members
        self._folder = folder

    @property
    def servers(self) -> Mapping[str, int]:
        return {member.name: member.child.pid for member in self._members}

    async def leader(self, *, without: str = "") -> str:
        """Poll until every running server has a role and one is the leader, and return the leader's name."""
        with trio.move_on_after(_START_S_MAX):
            while True:
                running = [member for member in self._members if member.child.is_running and member.name != without]
                modes = {member.name: await trio.to_thread.run_sync(member.mode) for member in running}
                leaders = [name for name, mode in modes.items() if mode == "leader"]
                if leaders and all(modes.values()):
                    return leaders[0]
                await trio.sleep(0.1)
        raise ChildFailed(f"ZooKeeper: no leader was elected within {_START_S_MAX:.0f} s")

    async def measure(self, plan: LoadPlan, *, during: During | None = None) -> Measurement:
        """Measure with the connections spread over all servers, as is usual for ZooKeeper clients.

        A failover trial connects only to the followers, so that it measures the election and not a client's session
        timeout.
        """
        leader = await self.leader() if during else ""
        endpoints = [f"{member.address}:{member.port}" for member in self._members if member.name != leader]
        return await measure_with(
            _GENERATOR, plan, endpoints, self.servers, system="zookeeper", folder=self._folder, during=during
        )

    async def generator(self, plan: LoadPlan) -> GeneratorCommand:
        endpoints = [f"{member.address}:{member.port}" for member in self._members]
        return generator_command(_GENERATOR, plan, endpoints, self._folder)


class ZooKeeper(System):
    """ZooKeeper from Debian's ``zookeeper``."""

    name = "zookeeper"
    durability = "fsync on a quorum before the answer"
    asked = "all servers; followers forward puts to the leader"
    is_jit_compiled = True
    settles_s = 3.0  # the leader checks its followers once per tick, 2 s by default
    stop_gap_s_max = 20.0  # followers wait syncLimit ticks for an unresponsive leader, 10 s by default

    def missing(self) -> str | None:
        if shutil.which("java") is None:
            return "java is not installed; run bench/peers/install.sh"
        return missing_parts(_JAR, _GENERATOR)

    def version(self) -> str:
        return package_version("zookeeper")

    @asynccontextmanager
    async def running(self, folder: Path, hosts: Sequence[Host]) -> AsyncIterator[ZooKeeperCluster]:
        ensemble = _ensemble_lines(hosts)
        with ExitStack() as stack:
            members = []
            for number, (host, port) in enumerate(zip(hosts, free_ports(len(hosts)), strict=True), start=1):
                name = f"zookeeper{number}"
                configuration = _write_configuration(folder / name, number, f"{host.address}:{port}", ensemble)
                command = [*host.enter, *_server_command(configuration)]
                child = stack.enter_context(started(command, log_path=folder / f"{name}.log"))
                members.append(_Server(name, host.address, port, child))
            cluster = ZooKeeperCluster(members, folder)
            await cluster.leader()
            yield cluster


def _ensemble_lines(hosts: Sequence[Host]) -> str:
    ports = zip(free_ports(len(hosts)), free_ports(len(hosts)), strict=True)
    return "".join(
        f"server.{number}={host.address}:{quorum_port}:{election_port}\n"
        for number, (host, (quorum_port, election_port)) in enumerate(zip(hosts, ports, strict=True), start=1)
    )


def _write_configuration(data: Path, number: int, client: str, ensemble: str) -> Path:
    """Write a ``zoo.cfg`` with Debian's timings. The admin server is disabled, as the nodes cannot share its port."""
    address, port = client.split(":")
    data.mkdir()
    (data / "myid").write_text(f"{number}\n")
    configuration = data / "zoo.cfg"
    configuration.write_text(
        "tickTime=2000\ninitLimit=10\nsyncLimit=5\nadmin.enableServer=false\nmaxClientCnxns=0\n"
        f"dataDir={data}\nclientPort={port}\nclientPortAddress={address}\n{ensemble}"
    )
    return configuration


def _server_command(configuration: Path) -> list[str]:
    return [
        "java",
        "-Dzookeeper.log.dir=" + str(configuration.parent),
        "-cp",
        f"/etc/zookeeper/conf:{_JAR}",
        "-Dlog4j.rootLogger=WARN",
        "-Dzookeeper.root.logger=WARN,CONSOLE",
        "org.apache.zookeeper.server.quorum.QuorumPeerMain",
        str(configuration),
    ]
