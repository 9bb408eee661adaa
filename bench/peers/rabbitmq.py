"""Run Debian's RabbitMQ as a system under test, with a replicated quorum queue and publisher confirms.

A queue has no keys. Its length is therefore limited to the other systems' key count, and it drops its oldest message.
"""

from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, asynccontextmanager
from pathlib import Path

import attrs
import trio

from bench.child_process import Child, free_ports, started
from bench.errors import ChildFailed
from bench.load.burst_runner import GeneratorCommand
from bench.load.generator_events import During
from bench.load.plan import LoadPlan
from bench.load.window_results import Measurement
from bench.systems import LOOPBACK, Cluster, Host, System

from .generators import generator_command, measure_with, missing_parts, package_version, prepare_with

_GENERATOR = "rabbitmq_load"
_SERVER = Path("/usr/lib/rabbitmq/bin/rabbitmq-server")
_COOKIE = "bench"
_START_S_MAX = 180.0
_KEYS = LoadPlan().keys
_STATUS_SCRIPT = """
Ask = fun(Node, Module, Function, Words) -> rpc:call(Node, Module, Function, Words, 1000) end,
Answer = fun
  ("leader", Node) ->
    case Ask(Node, ra_leaderboard, lookup_leader, ['%2F_bench']) of {_, Leader} -> Leader; _ -> none end;
  ("running", Node) ->
    case Ask(Node, rabbit, is_running, []) of
      true -> case Ask(Node, rabbit_mnesia, cluster_nodes, [running]) of Nodes when is_list(Nodes) -> length(Nodes);
                                                                       _ -> 0 end;
      _ -> 0
    end
end,
Loop = fun Again() ->
  case io:get_line("") of
    eof -> halt();
    Line ->
      [Number, Question, Node] = string:lexemes(Line, " \\n"),
      io:format("~s ~p~n", [Number, Answer(Question, list_to_atom(Node))]),
      Again()
  end
end,
Loop().
"""
"""Erlang code for a hidden node that answers status queries. RabbitMQ's own CLI needs 2 s of CPU per query."""


@attrs.frozen
class _Node:
    name: str
    erlang_name: str
    address: str
    child: Child


class RabbitCluster(Cluster):
    """A running RabbitMQ cluster."""

    def __init__(self, members: list[_Node], asker: Child, folder: Path) -> None:
        self._members = members
        self._asker = asker
        self._folder = folder
        self._questions = 0

    @property
    def servers(self) -> Mapping[str, int]:
        return {member.name: member.child.pid for member in self._members}

    async def leader(self, *, without: str = "") -> str:
        """Poll the nodes until one reports that it is the queue's leader, and return its name."""
        with trio.move_on_after(_START_S_MAX):
            while True:
                for member in (each for each in self._members if each.name != without and each.child.is_running):
                    if member.erlang_name in await self._ask("leader", member):
                        return member.name
                await trio.sleep(0.1)
        raise ChildFailed(f"RabbitMQ: the queue elected no leader within {_START_S_MAX:.0f} s")

    async def wait_until_running(self, nodes: int) -> None:
        """Wait until every started node sees ``nodes`` running cluster members. Raise ``ChildFailed`` on timeout."""
        with trio.move_on_after(_START_S_MAX):
            while not all([await self._ask("running", member) == str(nodes) for member in self._members]):
                for member in self._members:
                    member.child.check_running()
                await trio.sleep(0.3)
            return
        raise ChildFailed(f"RabbitMQ: the cluster did not reach {nodes} running nodes within {_START_S_MAX:.0f} s")

    async def _ask(self, question: str, member: _Node) -> str:
        self._questions += 1
        self._asker.say(f"{self._questions} {question} {member.erlang_name}")
        async for line in self._asker.lines():
            number, _, answer = line.decode().strip().partition(" ")
            if number == str(self._questions):  # skip replies to cancelled queries
                return answer
        raise ChildFailed("RabbitMQ: the Erlang helper process for status queries has exited; see asker.log")

    async def measure(self, plan: LoadPlan, *, during: During | None = None) -> Measurement:
        """Measure with clients on the queue's leader, which saves a hop, or on the followers in a failover trial."""
        leader = await self.leader()
        endpoints = [each.address for each in self._members if (each.name == leader) != bool(during)]
        return await measure_with(
            _GENERATOR, plan, endpoints, self.servers, system="rabbitmq", folder=self._folder, during=during
        )

    async def generator(self, plan: LoadPlan) -> GeneratorCommand:
        leader = await self.leader()
        endpoints = [member.address for member in self._members if member.name == leader]
        return generator_command(_GENERATOR, plan, endpoints, self._folder)


class RabbitMQ(System):
    """RabbitMQ from Debian's ``rabbitmq-server``."""

    name = "rabbitmq"
    durability = "fsync on a quorum before the answer"
    asked = "the queue's leader only"
    is_jit_compiled = True
    settles_s = 3.0
    stop_gap_s_max = 30.0

    def missing(self) -> str | None:
        return missing_parts(_SERVER, _GENERATOR)

    def version(self) -> str:
        return package_version("rabbitmq-server")

    @asynccontextmanager
    async def running(self, folder: Path, hosts: Sequence[Host]) -> AsyncIterator[RabbitCluster]:
        (epmd_port,) = free_ports(1)
        names = [f"rabbit{number}@{host.address}" for number, host in enumerate(hosts, start=1)]
        ports = zip(free_ports(len(hosts)), free_ports(len(hosts)), strict=True)
        with ExitStack() as stack:
            for host in dict.fromkeys([*hosts, LOOPBACK]):
                # Start Erlang's name server. Otherwise a node would start its own, which outlives the benchmark.
                command = [*host.enter, "epmd", "-port", str(epmd_port), "-address", host.address]
                stack.enter_context(started(command, log_path=folder / "epmd.log"))
            asker = stack.enter_context(_asker(folder, epmd_port))
            members: list[_Node] = []
            cluster = RabbitCluster(members, asker, folder)
            for host, name, (client_port, link_port) in zip(hosts, names, ports, strict=True):
                short = name.partition("@")[0]
                environment = _environment(folder / short, name, host, client_port, link_port, epmd_port, names)
                child = stack.enter_context(
                    started([*host.enter, str(_SERVER)], log_path=folder / f"{short}.log", environment=environment)
                )
                members.append(_Node(short, name, f"{host.address}:{client_port}", child))
                if len(members) in (1, len(hosts)):  # the other nodes join the first one concurrently
                    await cluster.wait_until_running(len(members))
            await prepare_with(_GENERATOR, [members[0].address], folder, replicas=len(hosts), keys=_KEYS)
            await cluster.leader()
            yield cluster


def _environment(
    folder: Path, name: str, host: Host, client_port: int, link_port: int, epmd_port: int, node_names: Sequence[str]
) -> dict[str, str]:
    """Write a node's configuration and return its environment. Speed and durability settings keep their defaults."""
    folder.mkdir()
    configuration = folder / "rabbitmq.conf"
    peers = [f"cluster_formation.classic_config.nodes.{number} = {each}" for number, each in enumerate(node_names, 1)]
    configuration.write_text(
        "\n".join([f"listeners.tcp.1 = {host.address}:{client_port}", "loopback_users = none", *peers, ""])
    )
    return {
        "HOME": str(folder),
        "RUNNING_UNDER_SYSTEMD": "true",  # makes the start script exec the server instead of forking it
        "RABBITMQ_NODENAME": name,
        "RABBITMQ_USE_LONGNAME": "true",
        "RABBITMQ_CONF_ENV_FILE": "/dev/null",
        "RABBITMQ_CONFIG_FILE": str(configuration),
        "RABBITMQ_MNESIA_BASE": str(folder / "mnesia"),
        "RABBITMQ_LOG_BASE": str(folder / "log"),
        "RABBITMQ_ENABLED_PLUGINS_FILE": str(folder / "enabled_plugins"),
        "RABBITMQ_GENERATED_CONFIG_DIR": str(folder / "generated"),
        "RABBITMQ_DIST_PORT": str(link_port),
        "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": f"-setcookie {_COOKIE}",
        "ERL_EPMD_PORT": str(epmd_port),
    }


def _asker(folder: Path, epmd_port: int) -> AbstractContextManager[Child]:
    command = [
        "erl",
        "-noshell",
        "-hidden",
        "-name",
        f"asker@{LOOPBACK.address}",
        "-setcookie",
        _COOKIE,
        "-eval",
        _STATUS_SCRIPT,
    ]
    return started(
        command,
        log_path=folder / "asker.log",
        has_pipes=True,
        environment={"ERL_EPMD_PORT": str(epmd_port), "HOME": str(folder)},
    )
