"""Measure several systems in alternating short bursts of load (slices), for the benchmarks that report ratios.

The speed of a shared machine changes within seconds. All clusters therefore keep running and are loaded one at a time.
A round gives each of them one slice, so the slices of a round see nearly the same machine. After a few rounds all
clusters are recreated, because two clusters of the same code can differ in speed for as long as they live.

The steps are:

1. An *instance* starts all clusters in random order in new directories, and warms up a load generator for each.
2. A round gives each cluster one slice. A round in random order is followed by its mirror image (ABBA), which cancels
   linear drift.
3. A slice has 0.1 s of unmeasured ramp-up. The next slice starts when the servers use less than 15% of a core, or after
   one second.
"""

import random
import shutil
import tempfile
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from functools import partial
from pathlib import Path

import attrs
import trio

from replog import ReplogError
from replog.cli.kit import print_note

from .child_process import family_cpu_s
from .cluster_files import copy_cluster, sync_and_warm
from .cluster_pool import Setup
from .confidence_intervals import throughput
from .errors import ChildFailed
from .load.burst_runner import SliceRunner, WriteCounter, open_slice_runner
from .load.window_results import Measurement, Series
from .node_exits import checked
from .partial_results import keep_partial_results
from .progress import Step, progress
from .rounds import Cell, Outcome
from .run_options import RunOptions
from .systems import REPLICAS_FOLDER, Cluster

RAMP_S = 0.1
"""Load before each slice that is not measured. It fills the pipeline and the CPU caches."""
_JIT_WARMUP_S = 3.0
_SUSTAINED_RAMP_S = 3.0
"""A slice begins with an empty write buffer. A sustained rate is measured only once the flushes have caught up."""
_SUSTAINED_SLICE_S_MIN = 6.0
_OPEN_LOOP_SHARE = 0.25

type _RunSlice = Callable[[], Awaitable[Measurement]]


@attrs.frozen(kw_only=True)
class Interleaved(Outcome):
    """The results of a benchmark in which the systems were loaded alternately in short bursts.

    Attributes:
        background_cores: For each system, the mean number of cores its servers used while another system was measured.
    """

    background_cores: Mapping[str, float]


def split_rounds(rounds: int, instances: int) -> list[range]:
    """Divide the rounds evenly among ``instances`` successive sets of new clusters. Each set gets at least one."""
    count = min(rounds, instances)
    ranges = []
    for number in range(count):
        start = rounds * number // count
        stop = rounds * (number + 1) // count
        ranges.append(range(start, stop))
    return ranges


def round_orders[T](items: Sequence[T], rounds: int, rng: random.Random) -> list[list[T]]:
    """Return the order of the items in each round.

    A round in random order is followed by its mirror image (ABBA), which cancels a linear drift. The randomness keeps
    a periodic disturbance from always hitting the same item.
    """
    orders: list[list[T]] = []
    for number in range(rounds):
        if number % 2:
            orders.append(orders[-1][::-1])
        else:
            orders.append(rng.sample(items, len(items)))
    return orders


async def measure_interleaved(
    title: str, groups: Sequence[Sequence[Cell]], *, options: RunOptions, instances: int, folder: Path
) -> Interleaved:
    """Measure each cell (one workload on one cluster) in ``options.rounds`` short bursts, alternating between cells.

    A cell that fails is skipped until the clusters are next recreated. Ctrl-C keeps the finished measurements.

    Args:
        title: The label of the progress display.
        groups: Sets of cells. The cells of one set are measured alternately and can be compared with each other.
        options: The number of rounds, the length of a burst, and the warm-up of each load on each new cluster.
        instances: How many times all clusters are recreated.
        folder: The directory for the clusters' data.

    Raises:
        ReplogError: A cluster did not start the first time that it was created.
    """
    shares = split_rounds(options.rounds, instances)
    with progress(title, len(shares) * len(groups)) as step:
        run = _Run(groups, options, folder, step)
        with keep_partial_results(run.slices, run.failures):
            for instance, rounds in enumerate(shares):
                await run.measure_instance(instance, rounds)
    return run.outcome()


class _Run:
    """The working state of one benchmark run that loads several clusters alternately (``measure_interleaved``)."""

    def __init__(self, groups: Sequence[Sequence[Cell]], options: RunOptions, folder: Path, step: Step) -> None:
        self._groups = groups
        self._cells = [cell for group in groups for cell in group]
        self._open_cells = {cell: attrs.evolve(cell, label=cell.open_label) for cell in self._cells if cell.open_label}
        self._cells += self._open_cells.values()
        self._options = options
        self._folder = folder
        self._step = step
        self._running: dict[Setup, tuple[Cluster, Path]] = {}
        """The latest cluster of each setup, and its directory."""
        self._rng = random.Random()
        self._background_cpu_s: Counter[str] = Counter()
        self._background_s: Counter[str] = Counter()
        self.slices: dict[Cell, list[Measurement]] = {}
        self.failures: list[str] = []

    def outcome(self) -> Interleaved:
        return Interleaved(
            series=[Series(self.slices[cell], cell.label) for cell in self._cells if cell in self.slices],
            failures=self.failures,
            background_cores={
                name: self._background_cpu_s[name] / seconds for name, seconds in self._background_s.items() if seconds
            },
        )

    async def measure_instance(self, instance: int, rounds: range) -> None:
        """Start a new cluster of every system in random order, and run the given measurement rounds on them."""
        setups = list(dict.fromkeys(cell.setup for cell in self._cells if not cell.setup.system.needs_fresh_cluster))
        self._rng.shuffle(setups)
        async with AsyncExitStack() as stack:
            clusters = await self._start_clusters(stack, [each for each in setups if not each.copy_of], instance)
            for setup, cluster in clusters.items():
                if setup.system.is_jit_compiled:
                    await self._warm_up_jit(setup, cluster, instance)
            for group in self._groups:
                self._step(f"instance {instance + 1}, {group[0].label or f'{group[0].plan.outstanding} clients'}")
                # An idle cluster with a large state still scrubs it, so it runs only for its own group.
                large = [each for each in setups if each.copy_of and any(cell.setup is each for cell in group)]
                async with AsyncExitStack() as group_stack:
                    own = await self._start_clusters(group_stack, large, instance)
                    await self._measure_group(group, clusters | own, instance, rounds)

    async def _start_clusters(
        self, stack: AsyncExitStack, setups: Sequence[Setup], instance: int
    ) -> dict[Setup, Cluster]:
        clusters = {}
        for setup in setups:
            try:
                clusters[setup] = await stack.enter_async_context(self._new_cluster(setup))
            except ReplogError as error:
                if not instance:
                    raise
                self._record_failure(setup.system.name, instance, error)
        return clusters

    @asynccontextmanager
    async def _new_cluster(self, setup: Setup) -> AsyncIterator[Cluster]:
        folder = Path(tempfile.mkdtemp(dir=self._folder))
        try:
            if setup.copy_of:
                await trio.to_thread.run_sync(copy_cluster, setup.copy_of, folder / REPLICAS_FOLDER)
            async with checked(setup.system.running(folder, setup.hosts)) as cluster:
                self._running[setup] = cluster, folder
                await setup.prepare(cluster)
                yield cluster
        finally:
            shutil.rmtree(folder, ignore_errors=True)

    async def _warm_up_jit(self, setup: Setup, cluster: Cluster, instance: int) -> None:
        heaviest = max((cell for cell in self._cells if cell.setup is setup), key=lambda cell: cell.plan.outstanding)
        with self._recording_failure(heaviest, instance):
            await cluster.measure(attrs.evolve(heaviest.plan, warmup_s=0.0, seconds=_JIT_WARMUP_S))

    async def _measure_group(
        self, group: Sequence[Cell], clusters: Mapping[Setup, Cluster], instance: int, rounds: range
    ) -> None:
        async with AsyncExitStack() as stack:
            runners: dict[Cell, _RunSlice] = {}
            generators: dict[Cell, SliceRunner] = {}
            writes = {setup: WriteCounter(cluster.servers) for setup, cluster in clusters.items()}
            for cell in self._rng.sample(group, len(group)):
                with self._recording_failure(cell, instance):
                    if cell.setup.system.needs_fresh_cluster:
                        runners[cell] = partial(self._slice_on_new_cluster, cell)
                    elif cell.setup in clusters:
                        runner = await self._start_generator(stack, cell, clusters[cell.setup], writes[cell.setup])
                        generators[cell] = runner
                        runners[cell] = (
                            partial(self._sustained_slice, cell.setup, runner)
                            if cell.open_label
                            else partial(self._slice, runner)
                        )
            await self._take_turns(runners, clusters, instance, rounds)
            sustained = {cell: generators[cell] for cell in runners if cell.open_label}
            await self._take_turns(self._open_loops(sustained, instance), clusters, instance, rounds)
            for cell in list(filter(generators.__contains__, runners)):
                if not await self._is_result_right(cell, generators[cell], instance):
                    del runners[cell]
        for cell in runners:
            if not any(each.operations for each in self.slices[cell] if each.instance == instance):
                self._record_failure(cell.title, instance, ChildFailed("no operation was answered in any slice"))

    async def _take_turns(
        self, runners: dict[Cell, _RunSlice], clusters: Mapping[Setup, Cluster], instance: int, rounds: range
    ) -> None:
        """Give each runner one slice in each round. A runner that fails is removed from ``runners``."""
        for number, order in zip(rounds, round_orders(list(runners), len(rounds), self._rng), strict=True):
            for cell in filter(runners.__contains__, order):
                run_slice = runners.pop(cell)
                with self._recording_failure(cell, instance), self._watching_others(cell.setup, clusters):
                    measured = attrs.evolve(await run_slice(), instance=instance, round=number)
                    self.slices.setdefault(cell, []).append(measured)
                    runners[cell] = run_slice

    def _open_loops(self, generators: Mapping[Cell, SliceRunner], instance: int) -> dict[Cell, _RunSlice]:
        """Return open loops with one arrival rate, which is a share of the slowest system's rate in this instance."""
        rates = [throughput([each for each in self.slices[cell] if each.instance == instance]) for cell in generators]
        if not (rate_per_s := _OPEN_LOOP_SHARE * min(rates, default=0.0)):
            return {}
        return {
            self._open_cells[cell]: partial(self._sustained_slice, cell.setup, runner, rate_per_s)
            for cell, runner in generators.items()
        }

    async def _slice(self, runner: SliceRunner) -> Measurement:
        return await runner.run(ramp_s=RAMP_S, seconds=self._options.seconds)

    async def _sustained_slice(self, setup: Setup, runner: SliceRunner, rate_per_s: float = 0.0) -> Measurement:
        cluster, folder = self._running[setup]
        await trio.to_thread.run_sync(cluster.prepare_slice)
        await trio.to_thread.run_sync(sync_and_warm, folder)
        seconds = max(self._options.seconds, _SUSTAINED_SLICE_S_MIN)
        return await runner.run(ramp_s=_SUSTAINED_RAMP_S, seconds=seconds, rate_per_s=rate_per_s)

    async def _is_result_right(self, cell: Cell, runner: SliceRunner, instance: int) -> bool:
        """Verify the result of a load. If it is wrong, record a failure and discard the slices of this instance."""
        with self._recording_failure(cell, instance):
            await runner.verify()
            return True
        for wrong in {cell, self._open_cells.get(cell, cell)}:
            if kept := [each for each in self.slices.pop(wrong, ()) if each.instance != instance]:
                self.slices[wrong] = kept
        return False

    async def _start_generator(
        self, stack: AsyncExitStack, cell: Cell, cluster: Cluster, writes: WriteCounter
    ) -> SliceRunner:
        command = await cluster.generator(cell.plan)
        runner = await stack.enter_async_context(
            open_slice_runner(command, cell.plan, system=cell.setup.system.name, servers=cluster.servers, writes=writes)
        )
        if self._options.warmup:
            await runner.run(ramp_s=0.0, seconds=self._options.warmup)
        return runner

    async def _slice_on_new_cluster(self, cell: Cell) -> Measurement:
        async with self._new_cluster(cell.setup) as cluster:
            return await cluster.measure(attrs.evolve(cell.plan, warmup_s=RAMP_S, seconds=self._options.seconds))

    @contextmanager
    def _watching_others(self, loaded: Setup, clusters: Mapping[Setup, Cluster]) -> Iterator[None]:
        """Add up the CPU time that the idle clusters use while the ``with`` block measures another cluster."""
        others = {setup.system.name: cluster.servers for setup, cluster in clusters.items() if setup is not loaded}

        def cpu_s() -> dict[str, float]:
            return {name: sum(map(family_cpu_s, servers.values())) for name, servers in others.items()}

        before = cpu_s()
        began = trio.current_time()
        yield
        used_s = {name: max(0.0, total - before[name]) for name, total in cpu_s().items()}
        self._background_cpu_s.update(used_s)
        self._background_s.update(dict.fromkeys(others, trio.current_time() - began))

    @contextmanager
    def _recording_failure(self, cell: Cell, instance: int) -> Iterator[None]:
        try:
            yield
        except ReplogError as error:
            self._record_failure(cell.title, instance, error)

    def _record_failure(self, title: str, instance: int, error: ReplogError) -> None:
        self.failures.append(f"{title}, instance {instance + 1}: {error}")
        print_note(f"failed: {self.failures[-1]}")
