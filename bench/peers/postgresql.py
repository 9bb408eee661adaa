"""Run PostgreSQL as a system under test: a primary that waits for one of its synchronous standbys at each commit."""

import os
import pwd
import secrets
import shutil
import signal
import subprocess
import tempfile
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from pathlib import Path

import trio

from bench.child_process import Child, free_ports, python_command, started
from bench.errors import BenchError, ChildFailed
from bench.load.burst_runner import GeneratorCommand
from bench.load.generator_events import During
from bench.load.plan import APP_WORKS, TYPED_ORDER_WORK, LoadPlan
from bench.load.window_results import Measurement
from bench.systems import Cluster, Host, System

from .local_install import DRIVERS_ADVICE, drivers_environment, is_installed, unpacked
from .wal_segments import add_spare_segments

_START_S_MAX = 60.0
_STOP_S_MAX = 10.0
_SETTINGS = {
    "listen_addresses": "127.0.0.1",
    "unix_socket_directories": "",
    "fsync": "on",
    "synchronous_commit": "on",
    "synchronous_standby_names": "ANY 1 (*)",
    "max_connections": "200",
    "shared_buffers": "1GB",
    "max_wal_size": "16GB",
    "checkpoint_timeout": "1h",
    "jit": "off",
    # The tables are new and small, so the planner could keep a plan that reads a whole table or locks rows unordered.
    "enable_seqscan": "off",
    "enable_bitmapscan": "off",
    "plan_cache_mode": "force_generic_plan",
}
_STANDBYS = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming' AND sync_state = 'quorum'"


class PostgresqlCluster(Cluster):
    """A running primary and its standbys."""

    def __init__(
        self, servers: Mapping[str, Child], endpoint: str, folder: Path, data: Path, login: Mapping[str, str]
    ) -> None:
        self._data = data
        self._servers = servers
        self._endpoint = endpoint
        self._folder = folder
        self._login = login

    @property
    def servers(self) -> Mapping[str, int]:
        return {name: child.pid for name, child in self._servers.items()}

    async def leader(self, *, without: str = "") -> str:
        return "primary"

    async def measure(self, plan: LoadPlan, *, during: During | None = None) -> Measurement:
        raise BenchError("PostgreSQL can only be measured in interleaved slices, by `python -m bench apps`.")

    async def generator(self, plan: LoadPlan) -> GeneratorCommand:
        return GeneratorCommand(
            words=python_command("bench.apps.postgresql_load", *plan.words([self._endpoint]), "--work", plan.work),
            log_path=self._folder / "load.log",
            environment={**drivers_environment(), **self._login},
            is_single_threaded=True,
            advice=DRIVERS_ADVICE,
        )

    def prepare_slice(self) -> None:
        for server in self._servers:
            add_spare_segments(self._data / server / "pg_wal")


class Postgresql(System):
    """Debian's PostgreSQL. ``open_postgresql`` creates it.

    Args:
        home: The directory for the data, which the servers' user can reach.
        tree: The ``usr`` directory of the unpacked packages.
        user: The user that runs the servers, or None for the current one.
    """

    name = "postgresql"
    durability = "fsync on the primary and on one standby before the answer"
    asked = "the primary only"
    works = tuple(work for work in APP_WORKS if work not in ("lock", TYPED_ORDER_WORK))

    def __init__(self, home: Path, tree: Path, user: pwd.struct_passwd | None) -> None:
        self._home = home
        self._user = user
        (self._bin,) = tree.glob("lib/postgresql/*/bin")
        self._login = {"PGUSER": "bench", "PGPASSWORD": secrets.token_hex()}
        libraries = os.pathsep.join(map(str, tree.glob("lib/*-linux-*")))
        self._environment = {**self._login, "LD_LIBRARY_PATH": libraries, "HOME": str(home), "LC_ALL": "C"}

    def missing(self) -> str | None:
        return None if is_installed(self.name) else "it is not installed; `python -m bench apps` installs it"

    def version(self) -> str:
        words = subprocess.check_output([self._bin / "postgres", "--version"], env=self._environment, text=True)
        return words.split()[2]

    @asynccontextmanager
    async def running(self, folder: Path, hosts: Sequence[Host]) -> AsyncIterator[PostgresqlCluster]:
        port, *standby_ports = free_ports(len(hosts))
        primary = ["--host=127.0.0.1", f"--port={port}"]
        async with AsyncExitStack() as stack:
            data = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=self._home)))
            (data / "password").write_text(self._login["PGPASSWORD"])
            if self._user:
                for path in (data, data / "password"):
                    os.chown(path, self._user.pw_uid, self._user.pw_gid)
            login = [f"--username={self._login['PGUSER']}", f"--pwfile={data / 'password'}", "--auth=scram-sha-256"]
            await self._run("initdb", *login, "--encoding=UTF8", "--locale=C", str(data / "primary"))
            servers = {"primary": await stack.enter_async_context(self._serving(data / "primary", port, folder))}
            await self._wait_for_standbys(0, primary, servers)
            for number, standby_port in enumerate(standby_ports, 1):
                copy = data / f"standby{number}"
                await self._run("pg_basebackup", *primary, "--checkpoint=fast", "-R", f"--pgdata={copy}")
                servers[copy.name] = await stack.enter_async_context(self._serving(copy, standby_port, folder))
            await self._wait_for_standbys(len(standby_ports), primary, servers)
            yield PostgresqlCluster(servers, f"127.0.0.1:{port}", folder, data, self._login)

    @asynccontextmanager
    async def _serving(self, data: Path, port: int, folder: Path) -> AsyncIterator[Child]:
        settings = [f"--{name}={value}" for name, value in _SETTINGS.items()]
        command = self._command("postgres", "-D", str(data), f"--port={port}", *settings)
        with started(command, log_path=folder / f"{data.name}.log", environment=self._environment) as child:
            try:
                yield child
            finally:
                # Unlike SIGKILL, an immediate shutdown waits for the server's processes and frees its shared memory.
                if child.is_running:
                    os.kill(child.pid, signal.SIGQUIT)
                with trio.move_on_after(_STOP_S_MAX, shield=True):
                    while child.is_running:  # noqa: ASYNC110 - another process is what is waited for
                        await trio.sleep(0.01)

    async def _wait_for_standbys(self, count: int, primary: Sequence[str], servers: Mapping[str, Child]) -> None:
        """Wait until the primary answers, and ``count`` standbys can confirm its commits."""
        with trio.move_on_after(_START_S_MAX):
            while await self._run("psql", *primary, "-XAtc", _STANDBYS, "postgres", may_fail=True) != str(count):
                for server in servers.values():
                    server.check_running()
                await trio.sleep(0.05)
            return
        raise ChildFailed(f"postgresql: no primary with {count} standbys within {_START_S_MAX:.0f} s")

    async def _run(self, program: str, *words: str, may_fail: bool = False) -> str:
        done = await trio.run_process(
            self._command(program, *words),
            env={"PATH": os.environ["PATH"], **self._environment},
            cwd=self._home,
            capture_stdout=True,
            capture_stderr=True,
            check=False,
        )
        if done.returncode and not may_fail:
            advice = "\nThe user nobody must be able to reach the --data directory." if self._user else ""
            raise ChildFailed(f"{program} failed: {done.stderr.decode(errors='replace').strip()}{advice}")
        return done.stdout.decode().strip()

    def _command(self, program: str, *words: str) -> list[str]:
        # Changing the user clears the signal that ends a child with its parent, so setpriv sets that last.
        as_user = []
        if self._user is not None:
            as_user = [f"--reuid={self._user.pw_uid}", f"--regid={self._user.pw_gid}", "--clear-groups"]
        # The tools end by themselves. trio starts them in a thread, whose exit after 10 s would send them that signal.
        on_parent_exit = ["--pdeathsig=QUIT"] if program == "postgres" else []
        return ["setpriv", *as_user, *on_parent_exit, str(self._bin / program), *words]


@contextmanager
def open_postgresql(data: Path) -> Iterator[Postgresql]:
    """Yield the installed PostgreSQL, with a temporary directory under ``data`` for its clusters.

    PostgreSQL refuses to run as root, so root runs it as ``nobody``. That user gets a copy of the programs, because it
    may be unable to read the checkout.
    """
    tree = unpacked(Postgresql.name) / "usr"
    with tempfile.TemporaryDirectory(prefix="replog-bench-", dir=data) as name:
        home = Path(name).absolute()
        user = None
        if os.geteuid() == 0:
            home.chmod(0o711)
            tree = shutil.copytree(tree, home / "usr", symlinks=True)
            user = pwd.getpwnam("nobody")
        yield Postgresql(home, tree, user)
