"""Measure every workload once per round, so that drift in the machine's speed affects all workloads equally."""

import itertools
from collections.abc import Sequence
from pathlib import Path

import attrs

from replog import ReplogError
from replog.cli.kit import print_note

from .cluster_pool import ClusterPool, Setup, open_cluster_pool
from .errors import ChildFailed
from .load.plan import LoadPlan
from .load.window_results import Measurement, Series
from .partial_results import keep_partial_results
from .progress import Step, progress

_FIRST_WARMUP_S = 3.0
"""Seconds of unmeasured load that let a JIT-compiled server warm up before its first measurement."""


@attrs.frozen(kw_only=True, eq=False)
class Cell:
    """One workload on one cluster, which becomes one row of the result table.

    Attributes:
        label: The text that distinguishes the row from the others.
        open_label: If set, an interleaved run measures the sustained rate, and then an open loop with this label.
    """

    setup: Setup
    plan: LoadPlan
    label: str = ""
    open_label: str = ""

    @property
    def title(self) -> str:
        return ", ".join(filter(None, (self.setup.system.name, self.label, f"{self.plan.outstanding} outstanding")))


@attrs.frozen(kw_only=True)
class Outcome:
    """The results of all rounds of a benchmark.

    Attributes:
        failures: One message for each measurement window that produced no result.
    """

    series: Sequence[Series]
    failures: Sequence[str] = ()


async def measure_rounds(title: str, cells: Sequence[Cell], *, rounds: int, folder: Path) -> Outcome:
    """Start the clusters, and measure each cell (one workload on one cluster) once per round.

    A failed measurement is recorded and the run continues. Ctrl-C keeps the completed measurements.
    """
    setups = list(dict.fromkeys(cell.setup for cell in cells))
    measured: dict[Cell, list[Measurement]] = {}
    failures: list[str] = []
    with progress(title, len(cells) * rounds) as step, keep_partial_results(measured, failures):
        async with open_cluster_pool(setups, folder) as pool:
            await _warm_up(setups, cells, pool)
            for number in range(1, rounds + 1):
                for setup, some in itertools.groupby(cells, key=_cluster_key):
                    await _measure_some(list(some), setup, f"round {number}", measured, failures, pool, step)
    series = [Series(measured[cell], cell.label) for cell in cells if cell in measured]
    return Outcome(series=series, failures=failures)


async def _warm_up(setups: Sequence[Setup], cells: Sequence[Cell], pool: ClusterPool) -> None:
    """Put unmeasured load on the JIT-compiled systems, so that they reach full speed before the first round."""
    for setup in setups:
        if setup.system.is_jit_compiled:
            plan = max((cell.plan for cell in cells if cell.setup is setup), key=lambda plan: plan.outstanding)
            async with pool.on(setup) as cluster:
                await cluster.measure(attrs.evolve(plan, warmup_s=0.0, seconds=_FIRST_WARMUP_S))


def _cluster_key(cell: Cell) -> Setup | Cell:
    """Return a grouping key that is equal for workloads that can run back to back on the same cluster.

    If the system needs a new cluster for every measurement, each workload gets its own key.
    """
    return cell if cell.setup.system.needs_fresh_cluster else cell.setup


async def _measure_some(
    cells: Sequence[Cell],
    group: Setup | Cell,
    title: str,
    measured: dict[Cell, list[Measurement]],
    failures: list[str],
    pool: ClusterPool,
    step: Step,
) -> None:
    setup = group.setup if isinstance(group, Cell) else group
    try:
        async with pool.on(setup) as cluster:
            for cell in cells:
                step(f"{title}, {cell.title}")
                try:
                    found = _checked(await cluster.measure(cell.plan))
                    measured.setdefault(cell, []).append(found)
                except ReplogError as error:
                    _note_failure(f"{cell.title}, {title}: {error}", failures)
    except ReplogError as error:
        _note_failure(f"{setup.system.name}, {title}: {error}", failures)


def _note_failure(text: str, failures: list[str]) -> None:
    failures.append(text)
    print_note(f"failed: {text}")


def _checked(measurement: Measurement) -> Measurement:
    if not measurement.operations:
        raise ChildFailed(f"no operation was answered by the cluster during the {measurement.seconds:.1f} s of load")
    return measurement
