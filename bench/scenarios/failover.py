"""Measure failover time: inject a leader fault under load and find the longest gap between replies.

Each trial uses a new cluster with a stable leader, so the trials are independent.
"""

import itertools
import statistics
from collections.abc import Sequence
from contextlib import nullcontext
from pathlib import Path
from typing import Any, Literal, get_args

import attrs
import trio

from bench.cluster_pool import wait_until_settled
from bench.errors import ChildFailed
from bench.load.plan import LoadPlan
from bench.load.window_results import Measurement
from bench.network_namespaces import Network, missing_namespaces, private_network
from bench.node_exits import checked
from bench.partial_results import keep_partial_results
from bench.progress import Step
from bench.systems import LOOPBACK, Cluster, System
from replog import ReplogError
from replog.cli.kit import print_note

FaultKind = Literal["kill", "stop", "partition"]
FAULT_KINDS: tuple[FaultKind, ...] = get_args(FaultKind)
FAULT_TITLES = {"kill": "kill -9", "stop": "SIGSTOP", "partition": "partition"}

FAULT_DELAY_S = 1.0
"""Seconds from the start of the measurement to the fault, so that the timeline shows normal throughput first."""
STEP_S = 0.01
REPLICAS = 3
_LATE_S_MAX = 0.5


@attrs.frozen(kw_only=True)
class FailoverTrial:
    """One failover trial: the injected fault and the clients' measurements.

    Attributes:
        struck_at_s: The time of the fault, in seconds since the start of the measurement.
    """

    kind: FaultKind
    struck_at_s: float
    measurement: Measurement

    @property
    def gap_ms(self) -> float:
        """The longest time in which no caller received a reply, in milliseconds."""
        return self.measurement.longest_gap_ms

    @property
    def worst_wait_ms(self) -> float:
        """The highest latency of any completed operation, in milliseconds."""
        return self.measurement.latencies.max_ms

    @property
    def is_over(self) -> bool:
        """Whether replies resumed before the measurement ended."""
        measured = self.measurement
        return measured.longest_gap_from_s + self.gap_ms / 1e3 < measured.seconds - 2 * STEP_S

    def as_json(self) -> dict[str, Any]:
        return {
            "kind": self.kind,
            "struck_at_s": self.struck_at_s,
            "gap_ms": self.gap_ms,
            "worst_wait_ms": self.worst_wait_ms,
            "is_over": self.is_over,
            **self.measurement.as_json(),
        }


def missing_fault(kind: FaultKind) -> str | None:
    """Return the reason why this machine cannot inject the fault, or None if it can."""
    return missing_namespaces() if kind == "partition" else None


async def strike(
    system: System, kind: FaultKind, plan: LoadPlan, folder: Path, *, network: Network | None = None
) -> FailoverTrial:
    """Run one failover trial: start a cluster, put load on it and inject a fault into its leader.

    Args:
        system: The system under test.
        kind: The fault to inject.
        plan: The client load.
        folder: The directory for the cluster's data.
        network: The network namespaces to run the servers in. Required for a partition.

    Raises:
        ChildFailed: A process exited, the fault came too late to measure its gap, or no request completed before it.
    """
    hosts = network.hosts if network else [LOOPBACK] * REPLICAS
    async with checked(system.running(folder, hosts)) as cluster:
        await wait_until_settled(cluster, system.settles_s)
        injector = _FaultInjector(cluster, kind, network)
        try:
            measured = await cluster.measure(_plan_for(system, kind, plan), during=injector)
            if injector.failure is not None:
                raise injector.failure
            # raises if no other server took over, which means that the fault had no effect
            await cluster.leader(without=injector.struck)
        finally:
            injector.undo()
    found = FailoverTrial(kind=kind, struck_at_s=injector.struck_at_s, measurement=measured)
    _check(found)
    return found


def _check(found: FailoverTrial) -> None:
    """Raise ``ChildFailed`` if the measured gap cannot be attributed to the injected fault."""
    gap_end_s = found.measurement.longest_gap_from_s + found.gap_ms / 1e3
    has_whole_gap = found.is_over and gap_end_s > found.struck_at_s  # then a late fault has spoiled nothing
    if found.struck_at_s > FAULT_DELAY_S + _LATE_S_MAX and not has_whole_gap:
        raise ChildFailed(
            f"the fault was injected {found.struck_at_s - FAULT_DELAY_S:.1f} s late, so the failover trial is invalid"
        )
    at = int(found.struck_at_s / STEP_S)
    if not sum(found.measurement.answers_per_10_ms[at // 2 : at]):
        raise ChildFailed("no request completed shortly before the fault, so the trial is invalid")


def _plan_for(system: System, kind: FaultKind, plan: LoadPlan) -> LoadPlan:
    seconds = plan.seconds if kind == "kill" else max(plan.seconds, system.stop_gap_s_max)
    return attrs.evolve(plan, seconds=seconds + FAULT_DELAY_S, has_timeline=True)


class _FaultInjector:
    """An async callable that waits ``FAULT_DELAY_S`` and then injects a fault into the current leader."""

    def __init__(self, cluster: Cluster, kind: FaultKind, network: Network | None) -> None:
        self._cluster = cluster
        self._kind = kind
        self._network = network
        self.struck = ""
        self.struck_at_s = 0.0
        self.failure: ChildFailed | None = None

    async def __call__(self) -> None:
        began_s = trio.current_time()
        await trio.sleep(FAULT_DELAY_S)
        try:
            leader = await self._cluster.leader()  # the leader may have changed under load
        except ChildFailed as error:
            self.failure = error  # raised after the load has finished
            return
        self._inject(leader)
        self.struck = leader
        self.struck_at_s = trio.current_time() - began_s

    def _inject(self, leader: str) -> None:
        match self._kind:
            case "kill":
                self._cluster.kill(leader)
            case "stop":
                self._cluster.stop(leader)
            case "partition":
                assert self._network is not None
                self._network.pull(self._network.hosts[list(self._cluster.servers).index(leader)])

    def undo(self) -> None:
        """Heal any partition, so that the next trial can reuse the network."""
        if self._network is not None:
            for host in self._network.hosts:
                self._network.plug(host)


async def run_failover_trials(
    systems: Sequence[System], kinds: Sequence[FaultKind], plan: LoadPlan, folder: Path, *, rounds: int, step: Step
) -> tuple[list[FailoverTrial], list[str]]:
    """Run one trial per system and fault in each round. Return the trials, and a message for each that failed."""
    strikes: list[FailoverTrial] = []
    failures: list[str] = []
    with (
        keep_partial_results(strikes, failures),
        private_network(REPLICAS) if "partition" in kinds else nullcontext() as network,
    ):
        for number, kind, system in itertools.product(range(1, rounds + 1), kinds, systems):
            title = f"{system.name}, {FAULT_TITLES[kind]}, round {number}"
            step(title)
            trial_dir = folder / f"{system.name}-{kind}-{number}"
            try:
                where = network if kind == "partition" else None
                strikes.append(await _trial_with_retry(system, kind, plan, trial_dir, where))
            except ReplogError as error:
                failures.append(f"{title}: {error}")
                print_note(f"failed: {failures[-1]}")
    return strikes, failures


async def _trial_with_retry(
    system: System, kind: FaultKind, plan: LoadPlan, trial_dir: Path, network: Network | None
) -> FailoverTrial:
    """Run a failover trial, and retry once on a new cluster if it gives no valid result."""
    try:
        return await strike(system, kind, plan, _made(trial_dir), network=network)
    except ChildFailed as error:
        print_note(f"retrying: {system.name}, {FAULT_TITLES[kind]}: {error}")
    return await strike(system, kind, plan, _made(trial_dir.with_name(f"{trial_dir.name}-again")), network=network)


def _made(folder: Path) -> Path:
    folder.mkdir()
    return folder


def gap_rows(strikes: Sequence[FailoverTrial]) -> list[dict[str, Any]]:
    """Return one row per system and fault, with the median and range of the gap and the highest latency."""
    groups: dict[tuple[str, FaultKind], list[FailoverTrial]] = {}
    for each in strikes:
        groups.setdefault((each.measurement.system, each.kind), []).append(each)
    return [_row(system, kind, group) for (system, kind), group in groups.items()]


def _row(system: str, kind: FaultKind, group: Sequence[FailoverTrial]) -> dict[str, Any]:
    gaps = [each.gap_ms for each in group]
    return {
        "system": system,
        "fault": FAULT_TITLES[kind],
        "strikes": len(group),
        "gap_ms": round(statistics.median(gaps), 1),
        "shortest_ms": round(min(gaps), 1),
        "longest_ms": round(max(gaps), 1),
        "worst_wait_ms": round(max(each.worst_wait_ms for each in group), 1),
        "errors": sum(each.measurement.errors for each in group),
        "not_over": sum(not each.is_over for each in group),
    }
