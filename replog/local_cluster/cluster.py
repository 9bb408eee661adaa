"""Start and control a cluster of ``replog serve`` processes on loopback.

Each process has its own generated configuration file and data directory. The processes stop when the block that started
them exits. If this process is killed, the kernel kills them too.
"""

import math
import os
import shutil
import signal as signals
import subprocess
import sys
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AbstractAsyncContextManager, ExitStack, asynccontextmanager, suppress
from functools import partial
from pathlib import Path

import anyio

from replog.client import Client, ClientOptions, TlsOptions, ask_status, connect
from replog.config import environment_variables
from replog.errors import ReplogError, Unavailable
from replog.operations.joining import join_directory
from replog.operations.joining.membership_changes import (
    promoting,
    removing,
    seconds_left,
    submit_change,
    wait_until_retired,
)
from replog.paxos.ballot import NodeId, node_name, parse_node
from replog.paxos.membership import Membership
from replog.ports import free_ports, is_free
from replog.process.operating_system import SIGKILL, require_supported
from replog.storage.datadir.create import CLUSTER_BYTES, FOUNDING_VERSION, path_of
from replog.storage.datadir.layout import IDENTITY_FILE, DirectoryLock, format_directory, read_identity
from replog.support.file_status import exists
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
    log_tails,
    members_in,
    toml,
)

REPLICAS_MAX = 9
START_TIMEOUT_S = 20.0
_FIRST_START_TIMEOUT_S = 120.0  # all nodes import their code at once, which is slow on a busy machine
STOP_TIMEOUT_S = 10.0
_STATUS_TIMEOUT_S = 0.5
_POLL_INTERVAL_S = 0.02
_INSIDE = "REPLOG_INSIDE_LOCAL_CLUSTER"
"""An environment variable set in each replica, because its state machine's module may be the program that starts the
cluster.
"""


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
    """Start replica processes and wait until one of them is the leader. Works under trio and asyncio.

    Args:
        replicas: The number of nodes in a new cluster. An existing cluster in ``data_dir`` keeps its members.
        state_machine: The state machine, as ``module:Class``. Each replica imports the module, so a program that
            defines the class in its own file needs an ``if __name__ == "__main__":`` guard.
        data_dir: A directory that holds one data directory per replica and is kept afterwards. Missing ones are
            formatted. None uses a temporary directory.
        base_port: The first replica's port. The others, including those that join, use the following ports. None picks
            free ports. After a membership change, the nodes in ``data_dir`` keep their addresses.
        settings: More settings, nested as in ``replica.toml``: ``{"node": {"flush_interval_s": 1.0}}``.
        tls: Use mutual TLS with a generated certificate authority. Clients must pass ``LocalCluster.tls``.

    Raises:
        TypeError, ValueError: An argument is invalid. The message names it.
        ConfigError: ``data_dir`` belongs to another user, holds another state machine's data, or is not valid UTF-8; a
            port is in use; or ``tls`` is set and ``cryptography`` is not installed.
        Refused: Another cluster is running in ``data_dir``.
        Unavailable: The replicas did not start in time, or one exited. The message ends with their last log lines.
        RuntimeError: The caller is itself a replica of a local cluster, so clusters would start recursively.
    """
    async with spawned_cluster(replicas, state_machine, data_dir, base_port, settings, tls) as cluster:
        await cluster.wait_until_serving(timeout_s=_FIRST_START_TIMEOUT_S)
        yield cluster


@asynccontextmanager
async def spawned_cluster(
    replicas: int,
    state_machine: str,
    data_dir: str | Path | None,
    base_port: int | None,
    settings: Mapping[str, object],
    tls: bool,
    settings_of: Callable[[str], Mapping[str, object]] = lambda _name: {},
) -> AsyncIterator[LocalCluster]:
    """Start replica processes like ``local_cluster``, but leave it to the caller to wait for them.

    ``settings_of`` returns further sections of settings for the node with a given name.
    """
    if _INSIDE in os.environ:
        raise RuntimeError(
            "a replica tried to start another cluster, because importing the state machine's module calls "
            'local_cluster; put that under `if __name__ == "__main__":`'
        )
    _check(replicas, state_machine, base_port, settings)
    async with CleanupStack() as cleanup:
        if data_dir is None:
            data_dir = cleanup.temporary_folder()
        data_dir = path_of(data_dir, "data_dir")
        data_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
        check_folder(data_dir, replicas)
        # lock first, so that no file of a running cluster is overwritten
        cleanup.callback(DirectoryLock(data_dir).release)
        check_machine(data_dir, state_machine)
        members = members_in(data_dir, replicas, base_port)
        is_kept = is_changed(data_dir)
        folder = data_dir.resolve()
        certificates = Certificates(folder, settings) if tls else None
        cluster = LocalCluster(folder, members, state_machine, settings, base_port, certificates)
        cluster._settings_of = settings_of
        cleanup.callback(cluster._end_all)
        for address in cluster.endpoints:
            cluster._ports.enter_context(hold_address(address, is_kept=is_kept))
        cluster._format()
        for name in cluster.nodes:
            cluster._spawn(name)
        yield cluster


async def wait_while_starting(cluster: LocalCluster) -> None:
    """Wait without a time limit until every node answers, and then some seconds for a leader, which may not come.

    Raises:
        Unavailable: A node exited.
    """
    await cluster._wait_until_answering(*cluster.nodes, timeout_s=math.inf)
    with suppress(Unavailable):
        await cluster.leader()
    for name in cluster.nodes:
        cluster._check_alive(name)


class LocalCluster:
    """The replica processes that ``local_cluster`` started. The nodes are called ``n1``, ``n2`` and so on.

    The methods share these arguments.

    Args:
        name: A node's name. An unknown name raises ``ValueError``.
        timeout_s: How long the method waits before it raises ``Unavailable`` with the nodes' last log lines.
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
        self._settings_of: Callable[[str], Mapping[str, object]] = lambda _name: {}
        self._base_port = base_port
        self._ports = ExitStack()
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._flags: dict[str, list[str]] = {}
        self._is_over = False
        self._certificates = certificates
        self.tls: TlsOptions = self._certificates.clients if self._certificates else TlsOptions()
        """The TLS options that clients need: ``connect(cluster.endpoints, tls=cluster.tls)``."""

    @property
    def nodes(self) -> tuple[str, ...]:
        """The names of all nodes, running or not."""
        return tuple(node_name(node) for node in self._members)

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The ``host:port`` of every node, in the order of ``nodes``."""
        return tuple(self._members.values())

    @property
    def variables(self) -> dict[str, str]:
        """The environment variables that point the commands and clients of another process at this cluster."""
        folder = str(Path(self.tls.certificate).parent) if self.tls.certificate else ""
        return {"REPLOG_ENDPOINTS": ",".join(self.endpoints), "REPLOG_TLS": folder}

    @property
    def pids(self) -> Mapping[str, int]:
        """The process id of each running node."""
        return {name: process.pid for name, process in self._processes.items() if process.poll() is None}

    def endpoint(self, name: str) -> str:
        """Return a node's ``host:port``."""
        return self._members[parse_node(self._known(name))]

    def data_dir(self, name: str) -> Path:
        """Return the path of a node's data directory."""
        return self.folder / self._known(name)

    def log_path(self, name: str) -> Path:
        """Return the path of the file that receives a node's log lines."""
        return self.folder / f"{self._known(name)}.log"

    def exit_code(self, name: str) -> int | None:
        """Return the exit code of a node's latest process, or None while it runs."""
        return self._processes[self._known(name)].poll()

    def _known(self, name: str) -> str:
        if name not in self.nodes:
            raise ValueError(f"name = {name!r:.100}: there is no such node; the nodes are {', '.join(self.nodes)}")
        return name

    # --- membership ---

    async def join(
        self, *, is_learner: bool = False, is_witness: bool = False, timeout_s: float = START_TIMEOUT_S
    ) -> str:
        """Start a new node, promote it to voter after it has caught up, and return its name.

        Args:
            is_learner: Leave the node a learner. ``Client.change_members`` can promote it later.
            is_witness: Start a witness, which keeps the log but no state.

        Raises:
            Unavailable: There is no leader, or the new node does not answer in time.
            ChangeRefused: The node did not catch up in time.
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
                await submit_change(client, promoting(name), timeout_s=seconds_left(deadline_s))
        return name

    async def remove(self, name: str, *, timeout_s: float = START_TIMEOUT_S) -> None:
        """Remove a node from the membership permanently, then stop its process and delete its directory.

        Raises:
            ChangeRefused: The leader refused the change. The message says why.
            Unavailable, OutcomeUnknown: The remaining nodes had no leader in time. The node's process and directory are
                kept.
        """
        deadline_s = anyio.current_time() + timeout_s
        async with self.client(name="remove") as client:
            change = await submit_change(client, removing(name), timeout_s=seconds_left(deadline_s))
            await wait_until_retired(client, change, timeout_s=seconds_left(deadline_s))
        await self.forget(name)

    async def forget(self, name: str) -> None:
        """Kill a removed node's process and delete its data directory, unless another node rejoined with that
        directory.

        The node's log file is kept.
        """
        if not is_its_own(self.folder, parse_node(name)):
            return
        process = self._processes.pop(name, None)
        self._members.pop(parse_node(name), None)
        if process is not None:
            process.send_signal(SIGKILL)  # it is not a member, so it needs no clean stop
            await anyio.to_thread.run_sync(process.wait)
        self._config_path(name).unlink(missing_ok=True)
        await anyio.to_thread.run_sync(partial(shutil.rmtree, self.folder / name, ignore_errors=True))

    # --- leadership ---

    async def leader(self, *, timeout_s: float = 10.0) -> str:
        """Wait until a node is the leader, and return its name.

        Raises:
            Unavailable: No node became leader in time, or no node is running.
        """
        began_s = anyio.current_time()
        while (waited_s := anyio.current_time() - began_s) < timeout_s:
            answer_s = _STATUS_TIMEOUT_S * (1 if waited_s < 1.0 else 3)  # the leader may be running slow commands
            self._check_not_over()
            if not self.pids:
                raise Unavailable(f"there is no leader, because no replica runs. {self._log_tails()}")
            for name in self.pids:
                if await self._role(name, answer_s) == "leader":
                    return name
            await anyio.sleep(_POLL_INTERVAL_S)
        raise Unavailable(f"no replica became leader within {timeout_s:.0f} s. {self._log_tails()}")

    async def _role(self, name: str, timeout_s: float = _STATUS_TIMEOUT_S) -> str:
        """Return the role that a node reports, or "" if it does not answer or another process has its address."""
        try:
            status = await ask_status(self.endpoint(name), timeout=timeout_s, tls=self.tls)
            identity = read_identity(self.data_dir(name))
        except ReplogError, OSError:
            return ""
        return status.role if identity and identity.incarnation.hex() == status.incarnation else ""

    async def wait_until_serving(self, *, timeout_s: float = START_TIMEOUT_S) -> None:
        """Wait until every node answers and one of them is the leader.

        Raises:
            Unavailable: A node exited, or the timeout passed.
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
                raise Unavailable(f"replica {silent[0]} does not answer after {timeout_s:.0f} s. {self._log_tails()}")
            await anyio.sleep(_POLL_INTERVAL_S)

    def _check_alive(self, name: str) -> None:
        self._check_not_over()
        code = self._processes[name].poll()
        if code is not None:
            error = Unavailable(f"{name} exited with code {code}. {log_tails(self.folder, [name])}")
            error.add_note(f"the last lines above say why {name} stopped; correct that, and start again.")
            raise error

    def _log_tails(self) -> str:
        return log_tails(self.folder, self.nodes)

    def client(self, *, name: str = "", options: ClientOptions | None = None) -> AbstractAsyncContextManager[Client]:
        """Return an async context manager for a client of this cluster.

        Args:
            name, options: As for ``connect``.
        """
        return connect(self.endpoints, name=name, options=options, tls=self.tls)

    # --- stopping and starting ---

    def kill(self, name: str, signal: signals.Signals = SIGKILL) -> None:
        """Send a signal to a node's process.

        Args:
            signal: SIGKILL kills the process, SIGSTOP pauses it, and SIGCONT resumes it.
        """
        self._processes[self._known(name)].send_signal(signal)

    async def wait_ended(self, name: str, *, timeout_s: float = STOP_TIMEOUT_S) -> int:
        """Wait until a node's process has exited, and return its exit code.

        Raises:
            Unavailable: The process did not exit in time.
        """
        process = self._processes[self._known(name)]
        with anyio.move_on_after(timeout_s):
            while process.poll() is None:  # noqa: ASYNC110 - another process: there is no event to wait for
                await anyio.sleep(0.005)
        code = process.poll()
        if code is None:
            raise Unavailable(f"{name} has not exited after {timeout_s:.0f} s")
        return code

    async def stop(self, name: str, *, timeout_s: float = STOP_TIMEOUT_S) -> int:
        """Send SIGTERM to a node, wait until it exits, and return its exit code.

        Raises:
            Unavailable: The process did not exit in time.
        """
        self.kill(name, signals.SIGTERM)
        return await self.wait_ended(name, timeout_s=timeout_s)

    async def start(
        self,
        name: str,
        *,
        timeout_s: float = START_TIMEOUT_S,
        state_machine: str | None = None,
    ) -> None:
        """Restart a stopped node on its data directory, and wait until it answers.

        Args:
            state_machine: Deploy this ``module:Class`` to the node. It keeps running it after later restarts.

        Raises:
            Unavailable: The node exited again, or did not answer in time.
        """
        await self.wait_ended(name)
        if state_machine is not None:
            self._flags[name] = [f"--state-machine={state_machine}"]
        self._spawn(name)
        await self._wait_until_answering(name, timeout_s=timeout_s)

    # --- processes and files ---

    def _format(self) -> None:
        """Format the missing data directories under one cluster id, and write every node's configuration file."""
        cluster = cluster_in(self.folder) or os.urandom(CLUSTER_BYTES)
        (self.folder / CLUSTER_ID_FILE).write_text(cluster.hex())
        membership = Membership(version=1, voters=tuple(self._members))
        for node in self._members:
            directory = self.data_dir(node_name(node))
            if not exists(directory / IDENTITY_FILE):
                format_directory(
                    directory, node=node, cluster=cluster, membership=membership, founding_version=FOUNDING_VERSION
                )
            self._config_path(node_name(node)).write_text(self._config_text(node_name(node)), "utf-8")

    def _config_path(self, name: str) -> Path:
        return self.folder / f"{name}.toml"

    def _config_text(self, name: str) -> str:
        members = dict(zip(self.nodes, self.endpoints, strict=True))
        top = {"data_dir": str(self.data_dir(name)), "state_machine": self._state_machine}
        others = self._settings if self._certificates is None else self._certificates.added_to(self._settings, name)
        return toml({**top, **others, **self._settings_of(name), "members": members})

    def _command(self, name: str) -> list[str]:
        flags = self._flags.get(name, [])
        return [sys.executable, "-P", "-m", "replog", "serve", "--config", str(self._config_path(name)), *flags]

    def _spawn(self, name: str) -> None:
        self._check_not_over()
        with self.log_path(name).open("ab") as log_file:
            self._processes[name] = start_child(
                self._command(name),
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=log_file,
                env=replica_environment(),
                start_new_session=True,
            )

    def _end_all(self) -> None:
        self._is_over = True
        end_children(self._processes.values(), STOP_TIMEOUT_S)
        self._ports.close()

    def _check_not_over(self) -> None:
        if self._is_over:
            raise Unavailable("this cluster was stopped when its local_cluster block exited; start another one")


def _check(replicas: object, state_machine: object, base_port: object, settings: object) -> None:
    """Validate the arguments of ``local_cluster`` before anything is written."""
    require_supported()
    module, _, name = state_machine.partition(":") if isinstance(state_machine, str) else ("", "", "")
    if not module or not name or module == "__main__":
        raise TypeError(f'state_machine must be an importable "module:Class" string, not {state_machine!r:.100}')
    if type(replicas) is not int or not 1 <= replicas <= REPLICAS_MAX:
        raise ValueError(f"replicas must be an int from 1 to {REPLICAS_MAX}, usually 3 or 5, not {replicas!r:.100}")
    base_port_max = PORT_MAX + 1 - replicas
    if base_port is not None and (type(base_port) is not int or not 0 < base_port <= base_port_max):
        raise ValueError(f"base_port must be the first of {replicas} valid ports, like 7101, not {base_port!r:.100}")
    if not isinstance(settings, Mapping):
        raise TypeError(f"settings must be a mapping, like {{'node': {{...}}}}, not {settings!r:.100}")
    toml(settings)


def replica_environment() -> dict[str, str]:
    """Return a replica's environment, without the variables that would give all replicas one directory or address."""
    own = {variable for variable, key in environment_variables().items() if "." not in key}
    kept = {name: value for name, value in os.environ.items() if name not in own}
    return {**kept, _INSIDE: "1", "PYTHONPATH": os.pathsep.join(path for path in sys.path if path)}


def _port_for(name: str, base_port: int | None) -> int:
    """Return a joining node's port: the next one after ``base_port`` if it is free, or else any free port."""
    if base_port and is_free(port := base_port + parse_node(name) - 1):
        return port
    return free_ports(1)[0]
