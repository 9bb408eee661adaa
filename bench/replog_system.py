"""Run replog as a system under test, with real replica processes and the default settings."""

import json
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import ExitStack, asynccontextmanager
from pathlib import Path

import trio

import replog

from .child_process import free_ports, python_command, run_replog, started
from .errors import ChildFailed
from .load.burst_runner import GeneratorCommand
from .load.generator_events import During, follow_window
from .load.plan import APP_WORKS, GROWN_WORK, LOG_WORKS, STORE_WORKS, TYPED_ORDER_WORK, WORKS, LoadPlan
from .load.window_results import Measurement
from .report.system_info import git_commit
from .systems import LOOPBACK, REPLICAS_FOLDER, Cluster, Host, System

NO_TLS = replog.TlsOptions()
_START_S_MAX = 60.0
_CLUSTER_ID = "be" * 16
_CLIENT = "admin"
_APP_GENERATORS = (
    dict.fromkeys(APP_WORKS, "bench.apps.replog_load")
    | dict.fromkeys(("shop_order", GROWN_WORK), "bench.apps.shop_load")
    | {TYPED_ORDER_WORK: "bench.apps.typed_order_load"}
    | dict.fromkeys(LOG_WORKS, "bench.apps.replog_log_load")
    | dict.fromkeys(STORE_WORKS, "bench.apps.store_load")
)


class ReplogCluster(Cluster):
    """A running replog cluster under test.

    Args:
        endpoints: The address of each replica, by name.
        pids: Returns the process id of each running replica, by name.
        folder: The directory for the load generator's log.
        system: The system name to record in results.
        tls: The clients' TLS options. The default is plaintext.
    """

    def __init__(
        self,
        endpoints: Mapping[str, str],
        pids: Callable[[], Mapping[str, int]],
        folder: Path,
        system: str,
        tls: replog.TlsOptions = NO_TLS,
    ) -> None:
        self._endpoints = endpoints
        self._pids = pids
        self.folder = folder
        self._system = system
        self.tls = tls

    @property
    def servers(self) -> Mapping[str, int]:
        return self._pids()

    @property
    def endpoints(self) -> list[str]:
        return list(self._endpoints.values())

    def endpoint(self, name: str) -> str:
        """Return the address of the named replica."""
        return self._endpoints[name]

    async def leader(self, *, without: str = "") -> str:
        """Poll the replicas until one reports that it is the leader, and return its name."""
        with trio.move_on_after(_START_S_MAX):
            while True:
                for name, endpoint in self._endpoints.items():
                    if name != without and name in self.servers and await _is_leading(endpoint, self.tls):
                        return name
                await trio.sleep(0.02)
        raise ChildFailed(f"replog: no leader was elected within {_START_S_MAX:.0f} s")

    async def measure(self, plan: LoadPlan, *, during: During | None = None) -> Measurement:
        """Measure one window of load from a generator process with ``plan.connections`` clients."""
        command = await self.generator(plan)
        with started(
            command.words, log_path=command.log_path, has_pipes=True, environment=command.environment
        ) as child:
            return await follow_window(
                child, plan, system=self._system, servers=self.servers, is_client_single_threaded=True, during=during
            )

    async def generator(self, plan: LoadPlan) -> GeneratorCommand:
        return GeneratorCommand(
            words=generator_words(plan, self.endpoints),
            log_path=self.folder / "load.log",
            environment={"REPLOG_TLS": str(Path(self.tls.certificate).parent) if self.tls.certificate else ""},
            is_single_threaded=True,
        )


def generator_words(plan: LoadPlan, endpoints: Sequence[str]) -> list[str]:
    """Return the command line of the load generator for ``plan``."""
    return python_command(_APP_GENERATORS.get(plan.work, "bench.load.generator"), *generator_args(plan, endpoints))


def generator_args(plan: LoadPlan, endpoints: Sequence[str]) -> list[str]:
    """Return the arguments of ``bench.load.generator``."""
    own = ["--work", plan.work, "--batch", str(plan.batch), "--rate-per-s", str(plan.rate_per_s)]
    return [*plan.words(endpoints), *own, "--readers", str(plan.readers)]


async def _is_leading(endpoint: str, tls: replog.TlsOptions) -> bool:
    try:
        async with replog.connect([endpoint], tls=tls) as client:
            return (await client.status(timeout=0.5)).role == "leader"
    except replog.ReplogError:
        return False


async def issue_certificates(
    folder: Path, nodes: Sequence[str], cluster: str = _CLUSTER_ID
) -> dict[str, replog.TlsOptions]:
    """Create a certificate authority in ``folder``, and return the TLS options of each node and of ``_CLIENT``."""
    await run_replog("cert", "ca", folder, "--cluster", cluster)
    await run_replog("cert", "node", folder, *nodes)
    await run_replog("cert", "client", folder, _CLIENT)
    return {name: replog.TlsOptions.in_folder(folder / name) for name in (*nodes, _CLIENT)}


class Replog(System):
    """The replog of this source tree, as a system under test.

    Args:
        state_machine: The ``module:Class`` that the replicas run.
        settings: Overrides of the default settings, nested as in ``replica.toml``.
    """

    name = "replog"
    works = WORKS
    _is_secured = False
    durability = "fsync on a quorum before the answer"
    asked = "the leader, found automatically"

    def __init__(
        self, state_machine: str = "bench.load.put_machine:PutMachine", settings: Mapping[str, object] | None = None
    ) -> None:
        self._state_machine = state_machine
        self._settings = settings or {}
        self._serve: Sequence[str] = python_command("replog", "serve", "--config")

    def missing(self) -> str | None:
        return None

    def version(self) -> str:
        return git_commit() if replog.__version__ == "unknown" else replog.__version__  # a checkout, not installed

    @asynccontextmanager
    async def running(self, folder: Path, hosts: Sequence[Host]) -> AsyncIterator[ReplogCluster]:
        if any(host != LOOPBACK for host in hosts):
            async with self._running_on(folder, hosts) as cluster:
                yield cluster
            return
        async with replog.local_cluster(
            replicas=len(hosts),
            state_machine=self._state_machine,
            data_dir=folder / REPLICAS_FOLDER,
            settings=self._settings,
            tls=self._is_secured,
        ) as local:
            endpoints = {name: local.endpoint(name) for name in local.nodes}
            yield ReplogCluster(endpoints, lambda: local.pids, folder, self.name, local.tls)

    @asynccontextmanager
    async def _running_on(self, folder: Path, hosts: Sequence[Host]) -> AsyncIterator[ReplogCluster]:
        """Start one replica on each host from a configuration file, as an operator would."""
        ports = free_ports(len(hosts))
        endpoints = {
            f"n{number}": f"{host.address}:{port}"
            for number, (host, port) in enumerate(zip(hosts, ports, strict=True), 1)
        }
        tls = await issue_certificates(folder / "certificates", list(endpoints)) if self._is_secured else {}
        with ExitStack() as stack:
            children = {}
            for host, name in zip(hosts, endpoints, strict=True):
                replog.format_directory(folder / name, node=name, members=endpoints, cluster=_CLUSTER_ID)
                config = self._write_config(folder, name, endpoints, tls.get(name))
                command = [*host.enter, *self._serve, str(config)]
                children[name] = stack.enter_context(started(command, log_path=folder / f"{name}.log"))
            cluster = ReplogCluster(
                endpoints,
                lambda: {name: child.pid for name, child in children.items() if child.is_running},
                folder,
                self.name,
                tls.get(_CLIENT, NO_TLS),
            )
            try:
                await cluster.leader()
            except ChildFailed:
                for child in children.values():
                    child.check_running()  # A replica's own error says more than the missing leader.
                raise
            yield cluster

    def _write_config(
        self, folder: Path, name: str, endpoints: Mapping[str, str], tls: replog.TlsOptions | None
    ) -> Path:
        path = folder / f"{name}.toml"
        machine = json.dumps(self._state_machine)
        lines = [f"data_dir = {json.dumps(str(folder / name))}", f"state_machine = {machine}"]
        settings = dict(self._settings)
        if tls is None:
            lines.append("insecure = true")
        else:
            settings["tls"] = {"certificate": tls.certificate, "key": tls.key, "ca": tls.ca}
        for section, values in settings.items():
            assert isinstance(values, Mapping), section
            lines += [f"[{section}]", *(f"{key} = {json.dumps(value)}" for key, value in values.items())]
        lines += ["[members]", *(f'{each} = "{address}"' for each, address in endpoints.items())]
        path.write_text("\n".join([*lines, ""]))
        return path


class ReplogDirect(Replog):
    """replog with the write-ahead journal disabled, so that every log write commits directly to LMDB."""

    name = "replog-direct"

    def __init__(self) -> None:
        super().__init__(settings={"log": {"journal": False}})


class ReplogTls(Replog):
    """replog with TLS on peer and client connections."""

    name = "replog-tls"
    _is_secured = True


class HostedReplog(Replog):
    """A system under test whose replicas are started with ``command``, such as a program that embeds replog.

    The path of the replica's configuration file is appended to the command.
    """

    def __init__(self, name: str, command: Sequence[str], state_machine: str) -> None:
        super().__init__(state_machine)
        self.name = name
        self._serve = command

    @asynccontextmanager
    async def running(self, folder: Path, hosts: Sequence[Host]) -> AsyncIterator[ReplogCluster]:
        async with self._running_on(folder, hosts) as cluster:
            yield cluster


def ours(*, tls: bool) -> Replog:
    """Return the replog variant that ``--tls`` selects."""
    return ReplogTls() if tls else Replog()


OURS = (Replog.name, ReplogDirect.name, ReplogTls.name)
"""The names of the replog variants, as opposed to the third-party systems."""
