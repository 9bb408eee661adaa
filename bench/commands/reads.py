"""``bench reads``: measure read throughput and latency at each consistency level."""

from bench.cluster_pool import Setup
from bench.load.plan import LoadPlan
from bench.load_runner import measure_and_show
from bench.replog_system import Replog
from bench.report.tables import number
from bench.rounds import Cell
from bench.run_options import Count, Numbers, RunOptions, ValueBytes

_LABELS = {
    "linearizable": "linearizable read",
    "stale": "stale read",
    "mixed": "mixed: 1 put, 9 linearizable reads",
}


def reads(
    *,
    clients: Numbers = (1, 64, 256),
    connections: Count = 16,
    value_bytes: ValueBytes = 175,
    replicas: Count = 3,
    options: RunOptions = RunOptions(),  # noqa: B008 - frozen
) -> int:
    """Measure linearizable reads, stale reads, and a mix of reads and writes.

    Example: `python -m bench reads --clients 64`

    Args:
        clients: Numbers of concurrent callers, each with one request in flight.
        connections: Number of client connections that the callers share.
        value_bytes: Size of each value in bytes.
        replicas: Number of replicas in the cluster.
    """
    setup = Setup(Replog(), replicas)
    cells = [
        Cell(
            setup=setup,
            plan=LoadPlan(
                outstanding=outstanding,
                connections=connections,
                work=work,
                value_bytes=value_bytes,
                seconds=options.seconds,
                warmup_s=options.warmup,
            ),
            label=label,
        )
        for work, label in _LABELS.items()
        for outstanding in clients
    ]
    columns = [("LOAD", lambda each: each.label), ("CLIENTS", lambda each: number(each.plan.outstanding))]
    return measure_and_show("reads", cells, options, columns=columns)
