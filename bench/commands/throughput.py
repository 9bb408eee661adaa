"""``bench throughput``: measure commands per second under closed-loop load."""

from collections.abc import Iterator, Sequence

import attrs

from bench.cluster_pool import Setup
from bench.load.plan import LoadPlan
from bench.load.workloads import state_machine_for
from bench.load_runner import measure_and_show
from bench.replog_system import Replog, ours
from bench.report.tables import number
from bench.rounds import Cell
from bench.run_options import Numbers, RunOptions, ValuesBytes, WithTls

_BATCH_CALLERS = 4
_BASE_OUTSTANDING = 256


def throughput(
    *,
    clients: Numbers = (1, 16, 64, 256, 1024),
    connections: Numbers = (1, 16),
    value_bytes: ValuesBytes = (175, 16, 1024, 16_384),
    replicas: Numbers = (3, 1, 5),
    batches: Numbers = (16, 256),
    orders: bool = True,
    tls: WithTls = False,
    options: RunOptions = RunOptions(),  # noqa: B008 - frozen
) -> int:
    """Measure commands per second with a fixed number of commands in flight.

    Every combination of --clients and --connections is measured. The other lists are varied one at a time, with their
    first entry as the baseline, at 256 commands in flight (or the largest --clients, if that is smaller).

    Example: `python -m bench throughput --clients 64 --replicas 3 --rounds 3`

    Args:
        clients: Numbers of concurrent callers, each with one command in flight.
        connections: Numbers of client connections that the callers share.
        value_bytes: Value sizes in bytes.
        replicas: Cluster sizes to measure.
        batches: Numbers of commands per `submit_many` call, made by 4 callers over one connection.
        orders: Also measure three-line orders in the example shop.
    """
    base = LoadPlan(
        seconds=options.seconds,
        warmup_s=options.warmup,
        value_bytes=value_bytes[0],
        outstanding=min(_BASE_OUTSTANDING, max(clients)),
        connections=max(connections),
    )
    setups = {count: Setup(ours(tls=tls), count) for count in replicas}
    usual = setups[replicas[0]]
    cells = [
        *_puts(usual, base, clients, connections),
        *_sizes(usual, base, value_bytes[1:]),
        *_replicas(setups, base, replicas[1:]),
        *_batches(usual, base, batches),
        *(_orders(base, replicas[0], connections) if orders else []),
    ]
    return measure_and_show(
        "throughput",
        cells,
        options,
        columns=[
            ("LOAD", lambda each: each.label),
            ("CLIENTS", lambda each: number(each.plan.outstanding)),
            ("CONNECTIONS", lambda each: number(min(each.plan.connections, each.plan.outstanding))),
        ],
    )


def _puts(setup: Setup, base: LoadPlan, clients: Sequence[int], connections: Sequence[int]) -> Iterator[Cell]:
    for count in connections:
        for outstanding in clients:
            if count <= outstanding or count == min(connections):
                plan = attrs.evolve(base, outstanding=outstanding, connections=count)
                yield Cell(setup=setup, plan=plan, label="put")


def _sizes(setup: Setup, base: LoadPlan, sizes: Sequence[int]) -> list[Cell]:
    return [
        Cell(setup=setup, plan=attrs.evolve(base, value_bytes=size), label=f"put of {size:,} bytes") for size in sizes
    ]


def _replicas(setups: dict[int, Setup], base: LoadPlan, counts: Sequence[int]) -> list[Cell]:
    return [
        Cell(setup=setups[count], plan=base, label=f"put, {count} {'replica' if count == 1 else 'replicas'}")
        for count in counts
    ]


def _batches(setup: Setup, base: LoadPlan, batches: Sequence[int]) -> list[Cell]:
    one = attrs.evolve(base, work="submit_many", connections=1, outstanding=_BATCH_CALLERS)
    return [
        Cell(setup=setup, plan=attrs.evolve(one, batch=batch), label=f"submit_many of {batch}") for batch in batches
    ]


def _orders(base: LoadPlan, replicas: int, connections: Sequence[int]) -> list[Cell]:
    setup = Setup(Replog(state_machine_for("order")), replicas)
    return [
        Cell(setup=setup, plan=attrs.evolve(base, work="order", connections=count), label="shop order, 3 lines")
        for count in connections
    ]
