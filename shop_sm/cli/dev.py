"""``shop dev``: run a complete shop locally, with replicas, web processes and a catalogue.

The web processes share one port, and the kernel distributes connections among them. Processes that exit are
restarted, so any replica or web process can be killed while the shop is in use.
"""

import os
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import Annotated

import attrs
from cyclopts import Parameter
lazy import trio
lazy from argon2 import PasswordHasher
lazy from rich.live import Live
lazy from rich.table import Table

from replog.cli.kit import (
    WholeNumber,
    new_table,
    print_note,
    print_text,
    shell_command,
    stderr_console,
    stopped_by_signals,
)
from replog.errors import ConfigError, ReplogError, Unavailable
from shop_sm.commands import SignUp
lazy from replog import LocalCluster, ask_status, local_cluster
lazy from replog.local_cluster import start_child
lazy from shop_sm.web.services.demo_catalogue import load_demo_catalogue
lazy from shop_sm.web.services.retrying_client import RetryingShop

from .serve import new_secret_file

RESTART_AFTER_S = 2.0
POLL_INTERVAL_S = 0.5
STARTUP_POLL_INTERVAL_S = 0.05
MERCHANT = "merchant"
PASSWORD = "tea-and-clay"


def dev(
    *,
    replicas: WholeNumber = 5,
    web: WholeNumber = 2,
    port: WholeNumber = 8080,
    data_dir: Annotated[Path | None, Parameter(metavar="DIR")] = None,
    tls: Annotated[bool, Parameter(negative=(), show_default=False)] = False,
) -> None:
    """Run a complete shop on this machine and show its processes until Ctrl-C.

    Example: `shop dev --replicas 3 --port 8000`

    Args:
        replicas: The number of replicas. Five tolerate the loss of two.
        web: The number of web processes, which share one port.
        port: The HTTP port of the shop.
        data_dir: The directory that stores the shop between runs. Defaults to a temporary one that is deleted on exit.
        tls: Use TLS between the replicas, and between web processes and replicas.
    """
    if not 1 <= replicas <= 9 or not 1 <= web <= 16:
        raise ConfigError(f"--replicas {replicas} --web {web}: choose 1 to 9 replicas and 1 to 16 web processes")
    try:
        from shop_sm.web.server import listening
    except ModuleNotFoundError as error:
        raise ConfigError(f"{error.name} is not installed; run: pip install 'replog[web]'") from None
    # Report a port conflict here, not in the logs of the web processes.
    listening("127.0.0.1", port, is_shared=True).close()
    trio.run(_dev, _Plan(replicas, web, port, data_dir, tls))


@attrs.frozen
class _Plan:
    """The command-line options of ``shop dev``."""

    replicas: int
    web: int
    port: int
    data_dir: Path | None
    is_secured: bool


async def _dev(plan: _Plan) -> None:
    print_note(f"starting {plan.replicas} replicas and {plan.web} web processes ...")
    with stopped_by_signals():
        async with local_cluster(
            replicas=plan.replicas, state_machine="shop_sm:Shop", data_dir=plan.data_dir, tls=plan.is_secured
        ) as cluster:
            await _open(cluster)
            shop = _Shop(plan, cluster)
            try:
                await shop.run()
            finally:
                shop.end()


async def _open(cluster: LocalCluster) -> None:
    """Load the demo catalogue and create the merchant account."""
    async with cluster.client(name="shop dev") as log:
        shop = RetryingShop(log)
        await load_demo_catalogue(shop)
        await shop.run(SignUp("m-1", MERCHANT, PasswordHasher().hash(PASSWORD), is_merchant=True), within_s=30.0)


class _Shop:
    """Supervises the replicas and web processes: restarts those that exit and displays their status."""

    def __init__(self, plan: _Plan, cluster: LocalCluster) -> None:
        self._plan = plan
        self._cluster = cluster
        self._secret = new_secret_file(cluster.folder)
        self._web = [self._start_web(number) for number in range(plan.web)]
        self._ended_at_s: dict[object, float] = {}

    def _start_web(self, number: int) -> subprocess.Popen[bytes]:
        command = [sys.executable, "-m", "shop_sm", "serve", "--shared-port", "--port", str(self._plan.port)]
        command += ["--secret-file", str(self._secret), "--payments", str(self._cluster.folder / "payments.jsonl")]
        with (self._cluster.folder / f"web{number + 1}.log").open("ab") as log:
            return start_child(
                command,
                stdout=log,
                stderr=log,
                stdin=subprocess.DEVNULL,
                env={**os.environ, **self._cluster.variables},
                start_new_session=True,  # only this process gets Ctrl-C; it stops the others in order
            )

    def end(self) -> None:
        for process in self._web:
            process.terminate()
        for process in self._web:
            try:
                process.wait(5.0)
            except subprocess.TimeoutExpired:
                process.kill()

    async def run(self) -> None:
        await self._wait_until_listening()
        print_text(("Leaf & Clay", "bold"), f" is open at http://127.0.0.1:{self._plan.port}/")
        print_text(f"the back office is at /desk; log in as {MERCHANT} with the password {PASSWORD}")
        print_text("the replicas, in another terminal:")
        print_text(
            (shell_command("export", **{name: text for name, text in self._cluster.variables.items() if text}), "cyan")
        )
        print_text(("replog top", "cyan"))
        print_text("kill any of these while you shop; each is started again. Stop: Ctrl-C")
        console = stderr_console()
        with Live(console=console, auto_refresh=False, transient=True) as live:
            while True:
                await self._restart_exited()
                if console.is_terminal:
                    live.update(await self._table(), refresh=True)
                await trio.sleep(POLL_INTERVAL_S)

    async def _wait_until_listening(self) -> None:
        """Wait until a web process accepts connections. Raises ``Unavailable`` if all of them exit first."""
        while any(process.poll() is None for process in self._web):
            with suppress(OSError):
                async with await trio.open_tcp_stream("127.0.0.1", self._plan.port):
                    return
            await trio.sleep(STARTUP_POLL_INTERVAL_S)
        log = (self._cluster.folder / "web1.log").read_text(encoding="utf-8", errors="replace")
        raise Unavailable(f"the web processes exited during startup; the log of web1 ends with: {log[-1000:]}")

    async def _restart_exited(self) -> None:
        """Restart each process that has been down for ``RESTART_AFTER_S``, a delay that makes failover observable.

        A process that exits again during startup is restarted after another delay.
        """
        for name in self._cluster.nodes:
            if name not in self._cluster.pids and self._is_restart_due(name):
                with suppress(Unavailable):
                    await self._cluster.start(name)
        for number, process in enumerate(self._web):
            if process.poll() is not None and self._is_restart_due(process):
                self._web[number] = self._start_web(number)

    def _is_restart_due(self, ended: object) -> bool:
        now_s = trio.current_time()
        if now_s - self._ended_at_s.setdefault(ended, now_s) < RESTART_AFTER_S:
            return False
        del self._ended_at_s[ended]
        return True

    async def _table(self) -> Table:
        table = new_table("PROCESS", "", "PID", "SLOT", right=("PID", "SLOT"))
        for name in self._cluster.nodes:
            pid = self._cluster.pids.get(name)
            try:
                status = await ask_status(self._cluster.endpoint(name), timeout=0.5)
                table.add_row(name, status.role, str(pid), f"{status.applied_through:,}")
            except ReplogError:
                table.add_row(name, "down" if pid is None else "starting", str(pid or "-"), "-")
        for number, process in enumerate(self._web, 1):
            is_up = process.poll() is None
            table.add_row(f"web{number}", "running" if is_up else "down", str(process.pid) if is_up else "-", "")
        return table
