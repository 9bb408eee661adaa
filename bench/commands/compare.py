"""``bench compare``: the same puts on replog and on the systems people would take instead."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import attrs
import trio

from bench import intervals
from bench.cluster_pool import Setup
from bench.interleaving import RAMP_S, Interleaved, measure_interleaved
from bench.interpreter import this_build
from bench.intervals import estimate_ratio, paired
from bench.load.measurement import Series
from bench.load.plan import LoadPlan
from bench.load_runner import described
from bench.partial_results import INTERRUPTED, exit_code
from bench.peers.catalogue import ALL_PEERS, contestants
from bench.peers.pysyncobj import PySyncObj
from bench.progress import progress
from bench.replog_system import OURS, Replog
from bench.report.ratios import RatioRow, print_background, print_ratios
from bench.report.result_file import finite, result_file
from bench.report.tables import milliseconds, number, series_table
from bench.rounds import Cell
from bench.run_options import Count, CountOrNone, Names, Numbers, RunOptions, ValueBytes, with_own_defaults
from bench.scenarios.failover import Strike, gap_rows, strike_in_rounds
from bench.systems import System
from replog.cli_kit import new_table, note, print_json, print_table

_PEER_CONNECTIONS = 16
_GAP_CLIENTS = 64
_GAP_SECONDS = 4.0
_METRICS = (
    ("ours_ops_ratio", "throughput", intervals.throughput),
    ("ours_p50_ratio", "p50 latency", intervals.p50_latency),
    ("ours_p99_ratio", "p99 latency", intervals.p99_latency),
    ("ours_cpu_ratio", "CPU/op", intervals.total_cpu),
)
"""The JSON key, the name in the table and the metric."""

COMPARE_OPTIONS = RunOptions(rounds=24, seconds=0.4, warmup=0.5)


@with_own_defaults
def compare(
    *,
    peers: Names = ALL_PEERS,
    clients: Numbers = (1, 16, 64, 256, 1024),
    connections: Numbers = (1, 16),
    value_bytes: ValueBytes = 175,
    replicas: Count = 3,
    kills: CountOrNone = 3,
    instances: Count = 6,
    options: RunOptions = COMPARE_OPTIONS,
) -> int:
    """Measure puts on replog and its peers in interleaved slices, and kill each one's leader.

    All clusters keep running and take turns under load: --rounds slices of --seconds for each row. Each ratio has a
    confidence interval.

    Everybody runs as shipped, on the same disk, loaded by a client of its own kind over 16 connections: etcd, NATS
    JetStream and RabbitMQ's quorum queues by their Go clients, at their leader; ZooKeeper by its asynchronous C client,
    at all servers; PySyncObj, which writes nothing to disk, by callers inside the leader's process. nats-always is NATS
    told to sync before it answers, which it does not as shipped; replog-direct is ours with [log] journal = false,
    replog-tls is ours over TLS.

    Parameters
    ----------
    peers
        replog-direct, replog-tls, etcd, etcd35, zookeeper, nats-always, nats, rabbitmq, pysyncobj;
        bench/peers/install.sh installs them, and one that is not there is said to be missing.
    clients
        Puts under way, each waited for by a caller of its own.
    connections
        Client objects of ours that the callers share; the peers have 16.
    value_bytes
        Size of a value.
    replicas
        Size of each cluster.
    kills
        How often each leader is killed to measure the gap; 0 leaves that out.
    instances
        How many times all clusters are started anew. The rounds are divided among the instances.
    """
    there = contestants(peers)
    for name, reason in there.missing.items():
        note(f"missing: {name}: {reason}")
    base = LoadPlan(value_bytes=value_bytes, seconds=options.seconds, warmup_s=options.warmup)
    cells = [cell for system in there.present for cell in _cells(system, base, clients, connections, replicas)]
    groups = [[cell for cell in cells if cell.plan.outstanding == count] for count in clients]
    with options.data_folder() as folder:
        outcome = trio.run(
            lambda: measure_interleaved("compare", groups, options=options, instances=instances, folder=folder)
        )
        systems = {
            name: about | {"background_cores": outcome.background_cores.get(name)}
            for name, about in described(cells).items()
        }
        rest = 0 if INTERRUPTED in outcome.failures else kills
        strikes, failures = trio.run(_kill_leaders, there.present, base, folder, rest)
        failures = [*outcome.failures, *failures]
        with result_file(
            "compare",
            results=options.results,
            data=folder,
            settings=options.settings(
                value_bytes=value_bytes,
                replicas=replicas,
                kills=kills,
                missing=there.missing,
                instances=instances,
                ramp_s=RAMP_S,
                confidence=intervals.CONFIDENCE,
            ),
            series=outcome.series,
            facts=[each.as_json() for each in strikes],
            systems=systems,
            ratios=[_stored_ratios(ours, theirs) for ours, theirs in _comparisons(outcome.series)],
            failures=failures,
        ):
            if options.as_json:
                _print_lines(outcome, strikes, systems, there.missing)
            else:
                _show(outcome, strikes, there.present, there.missing)
    return exit_code(failures)


def _cells(
    system: System, base: LoadPlan, clients: Sequence[int], connections: Sequence[int], replicas: int
) -> Iterator[Cell]:
    setup = Setup(system, replicas)
    for outstanding in clients:
        for count in _connections(system, outstanding, connections):
            yield Cell(setup=setup, plan=attrs.evolve(base, outstanding=outstanding, connections=count))


def _connections(system: System, outstanding: int, connections: Sequence[int]) -> list[int]:
    """Of ours all that are asked for and that the callers can fill; a caller alone has one connection anyway."""
    match system:
        case Replog():
            return [count for count in connections if count <= outstanding] or [outstanding]
        case PySyncObj():
            return [1]
    return [min(_PEER_CONNECTIONS, outstanding)]


async def _kill_leaders(
    systems: Sequence[System], base: LoadPlan, folder: Path, kills: int
) -> tuple[list[Strike], list[str]]:
    plan = attrs.evolve(base, outstanding=_GAP_CLIENTS, seconds=_GAP_SECONDS)
    with progress("kill -9", kills * len(systems)) as step:
        return await strike_in_rounds(systems, ["kill"], plan, folder, rounds=kills, step=step)


def _print_lines(
    outcome: Interleaved, strikes: list[Strike], systems: dict[str, dict[str, Any]], missing: dict[str, str]
) -> None:
    gaps = _gaps(strikes)
    for each in outcome.series:
        gap = gaps.get(each.system)
        more = {
            "failover_gap_ms": gap and gap.ms,
            "failover_gap_is_over": gap and gap.is_over,
            **systems[each.system],
            **_ratios(each, outcome.series),
        }
        print_json(finite(each.summary() | more), is_line=True)
    for name, reason in missing.items():
        print_json({"system": name, "missing": reason}, is_line=True)


@attrs.frozen
class _Gap:
    """The median of a system's gaps; where it is not over it was longer, and the window closed first."""

    ms: float
    is_over: bool

    def __str__(self) -> str:
        return milliseconds(self.ms) if self.is_over else f"over {milliseconds(self.ms)}"


def _gaps(strikes: list[Strike]) -> dict[str, _Gap]:
    """Those that are not over are the longest, so a few of them leave the median as it is."""
    return {row["system"]: _Gap(row["gap_ms"], 2 * row["not_over"] < row["strikes"]) for row in gap_rows(strikes)}


def _show(outcome: Interleaved, strikes: list[Strike], systems: Sequence[System], missing: dict[str, str]) -> None:
    gaps = _gaps(strikes)
    _print_systems(systems, gaps, missing)
    print()
    print_table(series_table(sorted(outcome.series, key=_order), _COLUMNS))
    print_background(outcome.background_cores)
    if rows := [_ratio_row(ours, theirs) for ours, theirs in _comparisons(outcome.series)]:
        print()
        print_ratios("replog divided by its peers", ("CLIENTS", "OURS", "AGAINST"), rows)


_COLUMNS = [
    ("CLIENTS", lambda each: number(each.plan.outstanding)),
    ("SYSTEM", lambda each: each.system),
    ("CONNECTIONS", lambda each: _where(each)),
]


def _where(series: Series) -> str:
    return "in process" if series.system == PySyncObj.name else str(series.plan.connections)


def _order(series: Series) -> int:
    return series.plan.outstanding


def _print_systems(systems: Sequence[System], gaps: dict[str, _Gap], missing: dict[str, str]) -> None:
    headings = ("SYSTEM", "VERSION", "DURABLE WHEN ANSWERED", "WHO IS ASKED", "GAP AFTER KILL -9, MS")
    table = new_table(*headings, right=headings[-1:], title=f"Python: {this_build().words}")
    for system in systems:
        table.add_row(system.name, system.version(), system.durability, system.asked, str(gaps.get(system.name, "-")))
    for name, reason in missing.items():
        table.add_row(name, "missing", reason, "-", "-")
    print_table(table)


def _ratios(series: Series, everybody: Sequence[Series]) -> dict[str, Any]:
    """How ours stands to it, of the row with as many clients and the most connections: a peer has as many.

    Ours with one connection may be faster; that is another promise, and the table has both.
    """
    rows = [each for each in everybody if each.system == Replog.name and _is_pair(each, series)]
    if not rows:
        return {}
    ours = max(rows, key=lambda each: each.plan.connections)
    return _ratio_fields(ours, series)


def _ratio_fields(ours: Series, theirs: Series) -> dict[str, Any]:
    pairs = paired(ours.rounds, theirs.rounds)
    fields: dict[str, Any] = {"ours_connections": ours.plan.connections, "pairs": len(pairs)}
    for key, _name, metric in _METRICS:
        fields |= estimate_ratio(pairs, metric).as_json(key)
    return fields


def _stored_ratios(ours: Series, theirs: Series) -> dict[str, Any]:
    names = {"clients": theirs.plan.outstanding, "ours": ours.system, "system": theirs.system}
    return names | _ratio_fields(ours, theirs)


def _comparisons(everybody: Sequence[Series]) -> list[tuple[Series, Series]]:
    """Pair each row of ours with each peer, since 1 and 16 connections are different loads."""
    peers = sorted((each for each in everybody if each.system != Replog.name), key=_order)
    return [(ours, theirs) for theirs in peers for ours in everybody if _is_pair(ours, theirs)]


def _is_pair(ours: Series, theirs: Series) -> bool:
    """Two of ours stand beside each other where they have the same connections."""
    if ours.system not in OURS or ours.plan.outstanding != theirs.plan.outstanding or ours.system == theirs.system:
        return False
    return theirs.system not in OURS or ours.plan.connections == theirs.plan.connections


def _ratio_row(ours: Series, theirs: Series) -> RatioRow:
    connections = ours.plan.connections
    names = [
        number(theirs.plan.outstanding),
        f"{ours.system}, {connections} {'connection' if connections == 1 else 'connections'}",
        theirs.system,
    ]
    pairs = paired(ours.rounds, theirs.rounds)
    return names, {name: estimate_ratio(pairs, metric) for _key, name, metric in _METRICS}
