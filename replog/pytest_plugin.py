"""pytest fixtures for programs built on replog: a real cluster, and the simulator.

pytest loads this module in every project that has replog installed. It therefore defines no hooks, options or autouse
fixtures, and imports the rest of replog only when a test uses a fixture. ``-p no:replog`` disables it.
"""

import os
import shlex
import subprocess
import sys
import sysconfig
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

# pytest reads every attribute of a plugin, which would perform a lazy import at once.
if TYPE_CHECKING:
    from anyio.from_thread import BlockingPortal

    from . import blocking
    from .local_cluster import LocalCluster
    from .sim import SimulationReport
    from .state_machine import StateMachine


class Cluster:
    """A cluster of real processes, with blocking methods. The ``replog_cluster`` fixture starts it.

    Attributes:
        client: A blocking client of the cluster.
        endpoints: The nodes' addresses, for ``replog.connect`` in an async test.
        local: The underlying ``LocalCluster``, which has the paths of the nodes' logs.
    """

    def __init__(self, portal: BlockingPortal, local: LocalCluster, client: blocking.Client) -> None:
        self._portal = portal
        self.local = local
        self.client = client
        self.endpoints = local.endpoints

    def leader(self) -> str:
        """Wait until a node is the leader, and return its name, such as ``"n1"``."""
        return self._portal.call(self.local.leader)

    def kill(self, name: str) -> None:
        """Kill a node with SIGKILL, and wait until it has exited."""
        self.local.kill(name)
        self._portal.call(self.local.wait_ended, name)

    def start(self, name: str) -> None:
        """Restart a killed node, and wait until it answers."""
        self._portal.call(self.local.start, name)


def _importable(machine: type[StateMachine] | str) -> str:
    """Return the ``module:Class`` name by which other processes load a state machine."""
    if isinstance(machine, str):
        return machine
    if not isinstance(machine, type) or "." in machine.__qualname__:
        raise TypeError(f"pass a class that is defined at the top level of its module, not {machine!r:.100}")
    return f"{machine.__module__}:{machine.__qualname__}"


def _python_path(directory: Path) -> str:
    """Return the shell assignment with which a command in ``directory`` imports what the tests can, or "".

    pytest extends ``sys.path``, for example with the directory of each test file.
    """
    ask = [sys.executable, "-E", "-P", "-c", "import sys; print(*sys.path, sep='\\n')"]
    usual = subprocess.run(ask, capture_output=True, text=True, check=False).stdout.splitlines()
    found_anyway = {directory, Path(sysconfig.get_path("scripts")), *map(Path, usual)}
    added = [path for path in dict.fromkeys(directory / entry for entry in sys.path) if path not in found_anyway]
    entries = [str(path.relative_to(directory) if path.is_relative_to(directory) else path) for path in added]
    return f"PYTHONPATH={shlex.quote(os.pathsep.join(entries))} " if entries else ""


@pytest.fixture
def replog_cluster() -> Iterator[Callable[..., Cluster]]:
    """Start real replica processes that stop when the test ends: ``cluster = replog_cluster(Flags)``.

    Keyword arguments, such as ``replicas=5``, go to ``replog.local_cluster``. The default is three replicas.
    """
    from anyio.from_thread import start_blocking_portal

    from . import blocking
    from .local_cluster import local_cluster

    def start(machine: type[StateMachine] | str, **options: Any) -> Cluster:
        starting = local_cluster(state_machine=_importable(machine), **options)
        portal = stack.enter_context(start_blocking_portal())
        local = stack.enter_context(portal.wrap_async_context_manager(starting))
        return Cluster(portal, local, stack.enter_context(blocking.connect(local.endpoints, tls=local.tls)))

    with ExitStack() as stack:
        yield start


@pytest.fixture
def replog_sim(pytestconfig: pytest.Config) -> Callable[..., SimulationReport]:
    """Search for a broken invariant, and fail the test on a violation: ``replog_sim(Flags, seeds=20)``.

    ``seeds`` is a number or a range. Other keyword arguments go to ``replog.sim.run_seeds``. The test also passes if
    the report's ``verdict`` is INCONCLUSIVE.
    """
    from .sim.runner import STEPS_DEFAULT, replay_command, run_seeds

    def simulate(machine: type[StateMachine] | str, seeds: int | range = 10, **options: Any) -> SimulationReport:
        name = _importable(machine)
        run = partial(run_seeds, state_machine=name, processes=1, violations_max=1)
        report = run(range(seeds) if isinstance(seeds, int) else seeds, **options)
        for seed, checker, sentence in report.violations:
            command = replay_command(name, options.get("steps", STEPS_DEFAULT), options.get("deploy"))
            again = f"{_python_path(pytestconfig.invocation_params.dir)}{command} {seed}"
            pytest.fail(f"seed {seed}, {checker}: {sentence}\nreplay: {again}", pytrace=False)
        return report

    return simulate
