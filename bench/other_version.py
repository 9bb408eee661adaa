"""Benchmark the replog in another source tree (a git checkout), for ``bench against``.

The replicas and the load generator import replog from that checkout alone. They run a copy of this ``bench``, so both
sides get the same load although each checkout has its own. The modules of ``bench`` that they
import must therefore use only public names of replog.
"""

import json
import shutil
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AbstractContextManager, asynccontextmanager
from pathlib import Path
from typing import Any

from .child_process import Child, python_command, started
from .errors import BenchError, ChildFailed
from .load.burst_runner import GeneratorCommand, open_slice_runner
from .load.generator_events import During
from .load.plan import STORE_WORKS, LoadPlan
from .load.window_results import Measurement
from .load.workloads import state_machine_for
from .replog_system import Replog, generator_words
from .report.system_info import git_commit
from .systems import REPLICAS_FOLDER, Cluster, Host, System, stopped_pids

_START_S_MAX = 60.0


class Checkout(System):
    """A system under test: the replog version in the source tree ``root``, with its default settings.

    Raises:
        BenchError: The directory has no replog package.
    """

    durability = Replog.durability
    asked = Replog.asked

    def __init__(self, name: str, root: Path, state_machine: str = state_machine_for("put")) -> None:
        self._state_machine = state_machine
        self.name = name
        self.root = root.resolve()
        if not (self.root / "replog" / "__init__.py").is_file():
            raise BenchError(f"{root} is not a checkout of this project: it has no replog package.")

    def missing(self) -> str | None:
        return None

    def version(self) -> str:
        return git_commit(self.root) if (self.root / ".git").exists() else "unknown"

    def environment_in(self, folder: Path) -> dict[str, str]:
        """Copy the loads to ``folder``, and return the variables with which Python imports them and this checkout."""
        source = Path(__file__).parent
        copy = folder / "bench"
        for name in ("load", "apps", "network"):
            shutil.copytree(source / name, copy / name, ignore=shutil.ignore_patterns("__pycache__"))
        for name in ("__init__.py", "child_process.py", "errors.py"):
            shutil.copy(source / name, copy)
        # PYTHONSAFEPATH keeps the working directory, which may hold another replog, off the import path.
        return {"PYTHONPATH": f"{folder}:{self.root}", "PYTHONSAFEPATH": "1"}

    @asynccontextmanager
    async def running(self, folder: Path, hosts: Sequence[Host]) -> AsyncIterator[CheckoutCluster]:
        environment = self.environment_in(folder)
        command = python_command(
            "bench.load.cluster_host", str(folder / REPLICAS_FOLDER), str(len(hosts)), self._state_machine
        )
        with started(command, log_path=folder / "host.log", has_pipes=True, environment=environment) as child:
            description = json.loads(await child.read_line(_START_S_MAX))
            if Path(description["replog"]).parent != self.root:
                raise ChildFailed(
                    f"cannot measure the checkout {self.root}: "
                    f"its cluster imported another replog package, from {description['replog']}"
                )
            yield CheckoutCluster(self.name, child, description, folder, environment)


class CheckoutCluster(Cluster):
    """A cluster of another replog version, run by the ``cluster_host`` child process.

    This process never connects to the cluster, since its wire format may differ.
    """

    def __init__(
        self, system: str, host: Child, description: dict[str, Any], folder: Path, environment: Mapping[str, str]
    ) -> None:
        self._system = system
        self._host = host
        self._description = description
        self._folder = folder
        self._environment = environment

    @property
    def servers(self) -> Mapping[str, int]:
        return dict(self._description["pids"])

    async def leader(self, *, without: str = "") -> str:
        """Return the leader that the cluster elected when it started."""
        return str(self._description["leader"])

    async def counters(self) -> dict[str, dict[str, int]]:
        """Return the counters of each node's status report, by node."""
        self._host.say("counters")
        return dict(json.loads(await self._host.read_line(_START_S_MAX)))

    def client_process(self, module: str) -> AbstractContextManager[Child]:
        """Run a module of ``bench.load`` with this version of replog. Its argument is the list of endpoints."""
        command = python_command(f"bench.load.{module}", ",".join(self._description["endpoints"]))
        return started(command, log_path=self._folder / "load.log", has_pipes=True, environment=self._environment)

    async def generator(self, plan: LoadPlan) -> GeneratorCommand:
        """Return the command of a load generator. One that embeds a node replaces n3, which then stays stopped."""
        endpoints = self._description["endpoints"]
        if plan.work in STORE_WORKS:
            endpoints = [str(self._folder / REPLICAS_FOLDER / "n3.toml")]
            if pid := self._description["pids"].pop("n3", None):
                stopped_pids.add(pid)
                self._host.say("stop n3")
                await self._host.read_line(_START_S_MAX)
        return GeneratorCommand(
            words=generator_words(plan, endpoints),
            log_path=self._folder / "load.log",
            environment=self._environment,
            is_single_threaded=True,
        )

    async def measure(self, plan: LoadPlan, *, during: During | None = None) -> Measurement:
        """Run the load for one measurement period and return the result. This cluster supports no fault injection."""
        assert during is None
        command = await self.generator(plan)
        async with open_slice_runner(command, plan, system=self._system, servers=self.servers) as runner:
            return await runner.run(ramp_s=plan.warmup_s, seconds=plan.seconds)
