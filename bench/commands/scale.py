"""``bench scale``: measure how the cost of a put changes as the log, sessions, state and cluster grow."""

from collections.abc import Iterator, Sequence

import attrs

from bench.cluster_pool import Prepare, Setup
from bench.load.plan import LoadPlan
from bench.load_runner import measure_and_show
from bench.replog_system import Replog, ReplogCluster
from bench.report.tables import number
from bench.rounds import Cell
from bench.run_options import Count, Numbers, RunOptions, ValueBytes, with_own_defaults
from bench.scenarios.prefill import fill_commands, fill_sessions
from bench.systems import Cluster

_FEW_KEYS = 1_000


@with_own_defaults
def scale(
    *,
    log: Numbers = (100_000, 1_000_000),
    sessions: Numbers = (1_000, 5_000),
    state: Numbers = (100_000, 1_000_000),
    replicas: Numbers = (1, 5),
    clients: Count = 256,
    connections: Count = 16,
    value_bytes: ValueBytes = 175,
    options: RunOptions = RunOptions(rounds=3),  # noqa: B008 - frozen
) -> int:
    """Fill clusters to different sizes, then measure the same put workload on each in turn.

    The first row is the baseline: a new three-replica cluster with an empty log, no sessions and 1,000 keys.

    Example: `python -m bench scale --log 100000 --state 100000 --rounds 1`

    Args:
        log: Numbers of commands to submit beforehand, spread over 1,000 keys.
        sessions: Numbers of open sessions left behind by disconnected clients.
        state: Numbers of keys in the state; the measured puts use all of them.
        replicas: Cluster sizes to measure.
        clients: Number of puts in flight.
        connections: Number of client connections that carry the puts.
        value_bytes: Size of each value in bytes.
    """
    base = LoadPlan(
        outstanding=clients,
        connections=connections,
        value_bytes=value_bytes,
        keys=_FEW_KEYS,
        seconds=options.seconds,
        warmup_s=options.warmup,
    )
    cells = [
        Cell(setup=Setup(Replog()), plan=base, label="3 replicas, empty"),
        *(_filled(base, f"log of {count:,} commands", _commands(count, base)) for count in log),
        *(_filled(base, f"{count:,} sessions", _sessions(count)) for count in sessions),
        *_states(base, state),
        *(
            Cell(setup=Setup(Replog(), count), plan=base, label=f"{count} {'replica' if count == 1 else 'replicas'}")
            for count in replicas
        ),
    ]
    columns = [("LOAD", lambda each: each.label), ("KEYS", lambda each: number(each.plan.keys))]
    return measure_and_show("scale", cells, options, columns=columns)


def _filled(plan: LoadPlan, label: str, prepare: Prepare) -> Cell:
    return Cell(setup=Setup(Replog(), prepare=prepare), plan=plan, label=label)


def _commands(count: int, plan: LoadPlan) -> Prepare:
    async def prepare(cluster: Cluster) -> None:
        assert isinstance(cluster, ReplogCluster)
        await fill_commands(cluster.endpoints, count, keys=plan.keys, value_bytes=plan.value_bytes)

    return prepare


def _sessions(count: int) -> Prepare:
    async def prepare(cluster: Cluster) -> None:
        assert isinstance(cluster, ReplogCluster)
        await fill_sessions(cluster.endpoints, count, cluster.folder / "sessions.log")

    return prepare


def _states(base: LoadPlan, sizes: Sequence[int]) -> Iterator[Cell]:
    for count in sizes:
        plan = attrs.evolve(base, keys=count)
        yield _filled(plan, f"state of {count:,} keys", _commands(count, plan))
