"""``bench hosting``: compare ``replog serve`` with embedded replicas, and with itself on another Python."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

from bench.child_process import python_command
from bench.python_build import command_for
from bench.replog_system import Replog, ReplogCluster
from bench.run_options import Count, Names, RunOptions, with_own_defaults
from bench.systems import Host

from .compare_versions import compare_with_last


class _Hosted(Replog):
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


@with_own_defaults
def hosting(
    *,
    other_python: str | None = None,
    loads: Names = ("1", "64/16", "256/1"),
    instances: Count = 6,
    options: RunOptions = RunOptions(rounds=24, seconds=0.4, warmup=0.5),  # noqa: B008 - frozen
) -> int:
    """Compare replicas that are embedded in a trio or asyncio program with replicas that `replog serve` runs.

    All clusters keep running and take turns under load in short slices: --rounds slices of --seconds for each workload.
    The load generator is a separate process, on the same Python for every cluster.

    Example: `python -m bench hosting --other-python ../py313/.venv/bin/python`

    Args:
        other_python: Also measure `replog serve` on this interpreter, which needs the packages of `make env`.
        loads: The workloads, as for `against`.
        instances: Number of times all clusters are recreated. The rounds are divided among the instances.
    """
    serve = ("-m", "replog", "serve", "--config")
    commands = {f"embedded, {loop}": python_command("bench.load.embedded_host", loop) for loop in ("trio", "asyncio")}
    if other_python:
        version, command = command_for(other_python)
        commands[f"serve, Python {version}"] = [*command, *serve]
    commands["serve"] = python_command(*serve[1:])
    return compare_with_last(
        "hosting",
        lambda machine: [_Hosted(name, command, machine) for name, command in commands.items()],
        loads=loads,
        instances=instances,
        options=options,
    )
