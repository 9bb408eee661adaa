"""A whole cluster as real processes on loopback: for development, demonstrations, benchmarks and tests.

The processes are ``replog serve`` on configuration files written here, each in its own data directory. They end with
the block that started them, however it ends; should this process be killed, the kernel ends them.

Never: leave one behind.
"""

from __future__ import annotations

import os
import shutil
import signal as signals
import subprocess
import sys
from collections.abc import AsyncIterator, Mapping
from contextlib import AbstractAsyncContextManager, ExitStack, asynccontextmanager
from functools import partial
from pathlib import Path

import anyio

from replog.client import Client, ClientOptions, TlsOptions, ask_status, connect
from replog.config import environment_variables
from replog.errors import ReplogError, Unavailable
from replog.joining import join_directory
from replog.joining.membership_changes import carry_out, promoting, removing, seconds_left, wait_until_retired
from replog.paxos.ballot import NodeId, node_name, parse_node
from replog.paxos.membership import Membership
from replog.ports import free_ports, is_free
from replog.storage.datadir.format import CLUSTER_BYTES, path_of
from replog.storage.datadir.layout import IDENTITY_FILE, DirectoryLock, format_directory, read_identity
from replog.wire.addresses import PORT_MAX

from .certificates import Certificates
from .cleanup import CleanupStack
from .subprocesses import end_children, start_child
from .workdir import (
    CLUSTER_ID_FILE,
    check_folder,
    check_machine,
    cluster_in,
    hold_address,
    is_changed,
    is_its_own,
    last_words,
    members_in,
    toml,
)

REPLICAS_MAX = 9
START_TIMEOUT_S = 20.0
STOP_TIMEOUT_S = 10.0
_ASK_TIMEOUT_S = 0.5
_ASK_AGAIN_S = 0.02
_INSIDE = "REPLOG_INSIDE_LOCAL_CLUSTER"
"""Set for each replica: its state machine's module may be the program that starts the cluster."""


@asynccontextmanager
async def local_cluster(
    *,
    replicas: int = 3,
    state_machine: str,
    data_dir: str | Path | None = None,
    base_port: int | None = None,
    settings: Mapping[str, object] = {},
    tls: bool = False,
) -> AsyncIterator[LocalCluster]:
    """Start replicas and wait until one of them leads; in a trio or an asyncio program.

    Parameters
    ----------
    replicas: how many a new cluster begins with; one that is in ``data_dir`` goes on with the members that it has.
    state_machine: ``module:Class`` that they run. Each imports the module, so a program that has its state machine in
        its own file begins under ``if __name__ == "__main__":``.
    data_dir: holds one directory a replica, formatted if absent, and stays; None: a temporary one.
    base_port: the first replica's; the others follow it, those that join too. None: whatever is free. Once one has
        joined or left, all that are in ``data_dir`` stay where they are.
    settings: more of ``replica.toml``, nested as there: ``{"node": {"flush_interval_s": 1.0}}``.
    tls: let them speak TLS, under an authority of their own; clients show ``LocalCluster.tls``.

    Raises
    ------
    TypeError, ValueError: an argument can't be meant; the message names it.
    ConfigError: ``data_dir`` is somebody else's, has the data of another state machine, or is no name that a
        configuration file can hold; a port is taken; or certificates are wanted, and the library that makes them is not
        installed.
    Refused: another cluster runs in ``data_dir``.
    Unavailable: they did not come up in time, or one of them ended; the message ends with what it said.
    RuntimeError: this is a replica of such a cluster, which would start the next one, and so on.
    """
    if _INSIDE in os.environ:
        raise RuntimeError('importing the state machine starts a cluster: put that under `if __name__ == "__main__":`')
    _check(replicas, state_machine, base_port, settings)
    async with CleanupStack() as duties:
        if data_dir is None:
            data_dir = duties.temporary_folder()
        data_dir = path_of(data_dir, "data_dir")
        data_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
        check_folder(data_dir, replicas)
        duties.callback(DirectoryLock(data_dir).release)  # first: nothing of a cluster that runs here is written over
        check_machine(data_dir, state_machine)
        members = members_in(data_dir, replicas, base_port)
        is_kept = is_changed(data_dir)
        folder = data_dir.resolve()
        certificates = Certificates(folder, settings) if tls else None
        cluster = LocalCluster(folder, members, state_machine, settings, base_port, certificates)
        duties.callback(cluster._end_all)
        for address in cluster.endpoints:
            cluster._ports.enter_context(hold_address(address, is_kept=is_kept))
        cluster._format()
        for name in cluster.nodes:
            cluster._spawn(name)
        await cluster.wait_until_serving()
        yield cluster


class LocalCluster:
    """Replica processes of one cluster. Made by ``local_cluster``; nodes are called ``n1``, ``n2``, ...

    Parameters
    ----------
    name: in each method, the node that is meant; ``ValueError`` if there is none of that name.
    timeout_s: how long a method waits; then it raises ``Unavailable`` with what the nodes logged last.
    """

    def __init__(
        self,
        folder: Path,
        members: dict[NodeId, str],
        state_machine: str,
        settings: Mapping[str, object],
        base_port: int | None = None,
        certificates: Certificates | None = None,
    ) -> None:
        self.folder = folder
        self._members = members
        self._state_machine = state_machine
        self._settings = settings
        self._base_port = base_port
        self._ports = ExitStack()
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._is_over = False
        self._certificates = certificates
        self.tls: TlsOptions = self._certificates.clients if self._certificates else TlsOptions()
        """What clients have to show: ``connect(cluster.endpoints, tls=cluster.tls)``."""

    @property
    def nodes(self) -> tuple[str, ...]:
        """Every node's name, whether it runs or not."""
        return tuple(node_name(node) for node in self._members)

    @property
    def endpoints(self) -> tuple[str, ...]:
        """``host:port`` of every node, in the order of the names."""
        return tuple(self._members.values())

    @property
    def variables(self) -> dict[str, str]:
        """For the environment of a process whose commands and clients are to find this cluster."""
        folder = str(Path(self.tls.certificate).parent) if self.tls.certificate else ""
        return {"REPLOG_ENDPOINTS": ",".join(self.endpoints), "REPLOG_TLS": folder}

    @property
    def pids(self) -> Mapping[str, int]:
        """Process id of each running node."""
        return {name: process.pid for name, process in self._processes.items() if process.poll() is None}

    def endpoint(self, name: str) -> str:
        """``host:port`` of one node."""
        return self._members[parse_node(self._known(name))]

    def data_dir(self, name: str) -> Path:
        """Its data directory."""
        return self.folder / self._known(name)

    def log_path(self, name: str) -> Path:
        """Where its log lines go."""
        return self.folder / f"{self._known(name)}.log"

    def exit_code(self, name: str) -> int | None:
        """Of its last process; None while that runs."""
        return self._processes[self._known(name)].poll()

    def _known(self, name: str) -> str:
        if name not in self.nodes:
            raise ValueError(f"name = {name!r:.100}: there is no such node; there are {', '.join(self.nodes)}")
        return name

    # --- who belongs ---

    async def join(
        self, *, is_learner: bool = False, is_witness: bool = False, timeout_s: float = START_TIMEOUT_S
    ) -> str:
        """Start one more node, in a directory of its own, and let it vote when it has caught up. Returns its name.

        Parameters
        ----------
        is_learner: it follows without a vote; ``Client.change_members`` can give it one.
        is_witness: it keeps the log and no state.

        Raises
        ------
        Unavailable: nobody leads, or the new node does not answer in time.
        ChangeRefused: it has not caught up in time.
        """
        deadline_s = anyio.current_time() + timeout_s
        async with self.client(name="join") as client:
            name = (await client.members(timeout=seconds_left(deadline_s))).next_node
            address = f"127.0.0.1:{_port_for(name, self._base_port)}"
            self._ports.enter_context(hold_address(address))
            identity, _ = await join_directory(
                client, self.folder / name, address, timeout_s=seconds_left(deadline_s), is_witness=is_witness
            )
            self._members[identity.node] = address
            self._config_path(name).write_text(self._config_text(name), "utf-8")
            self._spawn(name)
            await self._wait_until_answering(name, timeout_s=seconds_left(deadline_s))
            if not is_learner:
                await carry_out(client, promoting(name), timeout_s=seconds_left(deadline_s))
        return name

    async def remove(self, name: str, *, timeout_s: float = START_TIMEOUT_S) -> None:
        """Take a node out, for good: it leaves the members, then its process ends and its directory is deleted.

        Raises
        ------
        ChangeRefused: not so; the message says why.
        Unavailable, OutcomeUnknown: nobody leads those that are left in time; the node is as it was.
        """
        deadline_s = anyio.current_time() + timeout_s
        async with self.client(name="remove") as client:
            change = await carry_out(client, removing(name), timeout_s=seconds_left(deadline_s))
            await wait_until_retired(client, change, timeout_s=seconds_left(deadline_s))
        await self.forget(name)

    async def forget(self, name: str) -> None:
        """End the process of a node that belongs no more, and delete its directory, unless another node came back with
        that; its log lines stay."""
        if not is_its_own(self.folder, parse_node(name)):
            return
        process = self._processes.pop(name, None)
        self._members.pop(parse_node(name), None)
        if process is not None and process.poll() is None:
            process.send_signal(signals.SIGKILL)  # it has no part in anything
            await anyio.to_thread.run_sync(process.wait)
        self._config_path(name).unlink(missing_ok=True)
        await anyio.to_thread.run_sync(partial(shutil.rmtree, self.folder / name, ignore_errors=True))

    # --- who leads ---

    async def leader(self, *, timeout_s: float = 10.0) -> str:
        """Name of the node that leads, waiting until one does.

        Raises
        ------
        Unavailable: none does in time, or none runs.
        """
        deadline_s = anyio.current_time() + timeout_s
        while anyio.current_time() < deadline_s:
            self._check_not_over()
            if not self.pids:
                raise Unavailable(f"no replica runs, so none leads. {self._last_words()}")
            for name in self.pids:
                if await self._role(name) == "leader":
                    return name
            await anyio.sleep(_ASK_AGAIN_S)
        raise Unavailable(f"no replica leads after {timeout_s:.0f} s. {self._last_words()}")

    async def _role(self, name: str) -> str:
        """As it says itself; empty if it does not answer, or somebody else does at its address."""
        try:
            status = await ask_status(self.endpoint(name), timeout=_ASK_TIMEOUT_S, tls=self.tls)
            identity = read_identity(self.data_dir(name))
        except (ReplogError, OSError):
            return ""
        return status.role if identity and identity.incarnation.hex() == status.incarnation else ""

    async def wait_until_serving(self, *, timeout_s: float = START_TIMEOUT_S) -> None:
        """Until every node answers and one of them leads.

        Raises
        ------
        Unavailable: one has ended, or they don't come so far in time.
        """
        deadline_s = anyio.current_time() + timeout_s
        await self._wait_until_answering(*self.nodes, timeout_s=timeout_s)
        await self.leader(timeout_s=max(1.0, deadline_s - anyio.current_time()))

    async def _wait_until_answering(self, *names: str, timeout_s: float) -> None:
        deadline_s = anyio.current_time() + timeout_s
        while silent := [name for name in names if not await self._role(name)]:
            for name in names:
                self._check_alive(name)
            if anyio.current_time() > deadline_s:
                raise Unavailable(f"{silent[0]} does not answer after {timeout_s:.0f} s. {self._last_words()}")
            await anyio.sleep(_ASK_AGAIN_S)

    def _check_alive(self, name: str) -> None:
        self._check_not_over()
        code = self._processes[name].poll()
        if code is not None:
            raise Unavailable(f"{name} ended with exit code {code}. {self._last_words()}")

    def _last_words(self) -> str:
        return last_words(self.folder, self.nodes)

    def client(self, *, name: str = "", options: ClientOptions | None = None) -> AbstractAsyncContextManager[Client]:
        """A client of all nodes.

        Parameters
        ----------
        name, options: as for ``connect``.
        """
        return connect(self.endpoints, name=name, options=options, tls=self.tls)

    # --- life and death ---

    def kill(self, name: str, signal: signals.Signals = signals.SIGKILL) -> None:
        """Send a signal to a node's process.

        Parameters
        ----------
        signal: SIGKILL ends it at once, SIGSTOP makes it hang, SIGCONT lets it go on.
        """
        self._processes[self._known(name)].send_signal(signal)

    async def wait_ended(self, name: str, *, timeout_s: float = STOP_TIMEOUT_S) -> int:
        """Until a node's process has ended; returns its exit code.

        Raises
        ------
        Unavailable: it does not end in time.
        """
        process = self._processes[self._known(name)]
        with anyio.move_on_after(timeout_s):
            while process.poll() is None:  # noqa: ASYNC110 - another process: there is no event to wait for
                await anyio.sleep(0.005)
        code = process.poll()
        if code is None:
            raise Unavailable(f"{name} still runs {timeout_s:.0f} s after it was told to end")
        return code

    async def stop(self, name: str, *, timeout_s: float = STOP_TIMEOUT_S) -> int:
        """SIGTERM, and wait; returns the exit code.

        Raises
        ------
        Unavailable: it does not end in time.
        """
        self.kill(name, signals.SIGTERM)
        return await self.wait_ended(name, timeout_s=timeout_s)

    async def start(self, name: str, *, timeout_s: float = START_TIMEOUT_S) -> None:
        """Start a node that has ended, on its own directory, and wait until it answers.

        Raises
        ------
        Unavailable: it ends again, or does not answer in time.
        """
        await self.wait_ended(name)
        self._spawn(name)
        await self._wait_until_answering(name, timeout_s=timeout_s)

    # --- processes and files ---

    def _format(self) -> None:
        """Format what is not formatted yet, under one cluster id, and write every node's configuration."""
        cluster = cluster_in(self.folder) or os.urandom(CLUSTER_BYTES)
        (self.folder / CLUSTER_ID_FILE).write_text(cluster.hex())
        membership = Membership(version=1, voters=tuple(self._members))
        for node in self._members:
            directory = self.data_dir(node_name(node))
            if not (directory / IDENTITY_FILE).exists():
                format_directory(directory, node=node, cluster=cluster, membership=membership)
            self._config_path(node_name(node)).write_text(self._config_text(node_name(node)), "utf-8")

    def _config_path(self, name: str) -> Path:
        return self.folder / f"{name}.toml"

    def _config_text(self, name: str) -> str:
        members = {node_name(node): address for node, address in self._members.items()}
        top = {"data_dir": str(self.data_dir(name)), "state_machine": self._state_machine}
        others = self._settings if self._certificates is None else self._certificates.added_to(self._settings, name)
        return toml({**top, **others, "members": members})

    def _command(self, name: str) -> list[str]:
        return [sys.executable, "-P", "-m", "replog", "serve", "--config", str(self._config_path(name))]

    def _spawn(self, name: str) -> None:
        self._check_not_over()
        with self.log_path(name).open("ab") as log_file:
            self._processes[name] = start_child(
                self._command(name),
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=log_file,
                env=_environment(),
                start_new_session=True,
            )

    def _end_all(self) -> None:
        self._is_over = True
        end_children(self._processes.values(), STOP_TIMEOUT_S)
        self._ports.close()

    def _check_not_over(self) -> None:
        if self._is_over:
            raise Unavailable(
                "this cluster has ended, with the block of local_cluster that it was in: start another one"
            )


def _check(replicas: object, state_machine: object, base_port: object, settings: object) -> None:
    """Before anything is written."""
    module, _, name = state_machine.partition(":") if isinstance(state_machine, str) else ("", "", "")
    if not module or not name or module == "__main__":
        raise TypeError(
            f'state_machine is "module:Class", by which each replica\'s process finds it, not {state_machine!r:.100}'
        )
    if type(replicas) is not int or not 1 <= replicas <= REPLICAS_MAX:
        raise ValueError(f"replicas = {replicas!r:.100} is no number of replicas; 3 or 5 is usual")
    if base_port is not None and (type(base_port) is not int or not 0 < base_port <= PORT_MAX + 1 - replicas):
        raise ValueError(f"base_port = {base_port!r:.100}: a port from which on there are {replicas}, like 7101")
    if not isinstance(settings, Mapping):
        raise TypeError(f"settings is a mapping, like {{'node': {{...}}}}, not {settings!r:.100}")
    toml(settings)


def _environment() -> dict[str, str]:
    """This process's, without the variables that would give every replica the same directory or address."""
    own = {variable for variable, key in environment_variables().items() if "." not in key}
    kept = {name: value for name, value in os.environ.items() if name not in own}
    return {**kept, _INSIDE: "1", "PYTHONPATH": os.pathsep.join(path for path in sys.path if path)}


def _port_for(name: str, base_port: int | None) -> int:
    """The one that follows the others', if they stand in a row and it is free."""
    port = base_port + parse_node(name) - 1 if base_port else 0
    return port if port and is_free(port) else free_ports(1)[0]
