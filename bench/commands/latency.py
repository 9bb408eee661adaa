"""``bench latency``: measure command latency under open-loop load at fixed arrival rates."""

from bench.cluster_pool import Setup
from bench.load.plan import LoadPlan
from bench.load_runner import measure_and_show
from bench.replog_system import ours
from bench.report.tables import number
from bench.rounds import Cell
from bench.run_options import Count, Numbers, RunOptions, ValueBytes, WithTls


def latency(
    *,
    rates: Numbers = (500, 1_000, 2_000, 5_000, 10_000, 15_000),
    connections: Count = 16,
    outstanding_max: Count = 4_096,
    value_bytes: ValueBytes = 175,
    replicas: Count = 3,
    tls: WithTls = False,
    options: RunOptions = RunOptions(),  # noqa: B008 - frozen
) -> int:
    """Submit at fixed rates and time each command from its scheduled start (no coordinated omission).

    Commands that were due but not yet sent when the measurement ended count as errors. Many errors mean that the rate
    exceeds the cluster's capacity.

    Example: `python -m bench latency --rates 1000,5000`

    Args:
        rates: Arrival rates to measure, in commands per second.
        connections: Number of client connections that carry the commands.
        outstanding_max: Maximum number of commands in flight.
        value_bytes: Size of each value in bytes.
        replicas: Number of replicas in the cluster.
    """
    setup = Setup(ours(tls=tls), replicas)
    cells = [
        Cell(
            setup=setup,
            plan=LoadPlan(
                outstanding=outstanding_max,
                connections=connections,
                rate_per_s=float(rate),
                value_bytes=value_bytes,
                seconds=options.seconds,
                warmup_s=options.warmup,
            ),
            label=f"{rate:,}/s",
        )
        for rate in rates
    ]
    return measure_and_show("latency", cells, options, columns=[("RATE/S", lambda each: number(each.plan.rate_per_s))])
