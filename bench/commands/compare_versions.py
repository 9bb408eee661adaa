"""``bench against``: check this version for performance regressions against another checkout."""

from __future__ import annotations

import statistics
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import attrs
import trio

import replog
from bench import confidence_intervals
from bench.cluster_pool import Setup
from bench.confidence_intervals import Pair, estimate_ratio, paired
from bench.interleaving import RAMP_S, Interleaved, measure_interleaved
from bench.load.plan import LoadPlan
from bench.load_runner import described
from bench.other_version import Checkout
from bench.partial_results import exit_code
from bench.report.ratios import print_background, print_ratios
from bench.report.result_file import result_file
from bench.report.tables import print_facts, print_series
from bench.rounds import Cell
from bench.run_options import Count, RunOptions, with_own_defaults
from bench.systems import System

_THIS, _OTHER = "this", "other"
_LOADS = {
    "one caller": LoadPlan(outstanding=1, connections=1),
    "256 callers, 16 connections": LoadPlan(outstanding=256, connections=16),
    "submit_many of 256": LoadPlan(outstanding=4, connections=1, work="submit_many", batch=256),
}
_METRICS = (
    ("rate_ratio", "throughput", confidence_intervals.throughput),
    ("p50_ratio", "p50 latency", confidence_intervals.p50_latency),
    ("p99_ratio", "p99 latency", confidence_intervals.p99_latency),
    ("server_cpu_ratio", "server CPU/op", confidence_intervals.server_cpu),
    ("client_cpu_ratio", "client CPU/op", confidence_intervals.client_cpu),
)
"""The JSON key, the name in the table and the metric."""


@with_own_defaults
def against(
    checkout: Path,
    *,
    instances: Count = 10,
    options: RunOptions = RunOptions(rounds=60, seconds=0.4, warmup=0.5),  # noqa: B008 - frozen
) -> int:
    """Compare this version with another checkout, and give a confidence interval for each ratio.

    Both clusters keep running, each with the clients of its own version. They take turns under load in short slices:
    --rounds slices of --seconds for each workload. Compare this checkout with itself to see how noisy the machine is.

    Example: `python -m bench against ../replog-main`

    Args:
        checkout: Directory with another version of this project: a clone or a `git worktree`.
        instances: Number of times both clusters are recreated. The rounds are divided among the instances.
    """
    other = Checkout(_OTHER, checkout)
    own = Checkout(_THIS, Path(replog.__file__).parent.parent)
    return compare_pair("against", own, other, instances=instances, options=options, checkout=other.root.name)


def compare_pair(name: str, own: System, other: System, *, instances: int, options: RunOptions, **settings: str) -> int:
    """Measure two systems in alternating slices, report the ratios ``own / other``, and return the exit code.

    Args:
        name: The benchmark's name.
        settings: Further settings to record in the result file.
    """
    setups = [Setup(own), Setup(other)]
    groups = [
        [
            Cell(setup=setup, plan=attrs.evolve(plan, seconds=options.seconds, warmup_s=options.warmup), label=label)
            for setup in setups
        ]
        for label, plan in _LOADS.items()
    ]
    systems = described(groups[0])
    with options.data_folder() as folder:
        outcome = trio.run(
            lambda: measure_interleaved(name, groups, options=options, instances=instances, folder=folder)
        )
        pairs = _pairs_by_load(outcome, own.name, other.name)
        facts = [_fact(label, each) for label, each in pairs.items()]
        with result_file(
            name,
            results=options.results,
            data=folder,
            settings=options.settings(
                **settings, instances=instances, ramp_s=RAMP_S, confidence=confidence_intervals.CONFIDENCE
            ),
            series=outcome.series,
            facts=facts,
            systems={
                name: about | {"background_cores": outcome.background_cores.get(name)}
                for name, about in systems.items()
            },
            failures=outcome.failures,
        ):
            if options.as_json:
                print_facts([fact | {"quartiles": _range_text(fact["quartiles"])} for fact in facts], is_json=True)
            else:
                _show(outcome, pairs, systems)
    return exit_code(outcome.failures)


def _pairs_by_load(outcome: Interleaved, own: str, other: str) -> dict[str, list[Pair]]:
    slices = {(each.label, each.system): each.rounds for each in outcome.series}
    pairs = {label: paired(slices.get((label, own), ()), slices.get((label, other), ())) for label in _LOADS}
    return {label: each for label, each in pairs.items() if each}


def _fact(label: str, pairs: Sequence[Pair]) -> dict[str, Any]:
    rates = sorted(own.per_s / other.per_s for own, other in pairs if other.operations)
    fact = {
        "load": label,
        "puts_per_s": statistics.median(own.per_s for own, _ in pairs),
        "other_puts_per_s": statistics.median(other.per_s for _, other in pairs),
        "quartiles": [rates[len(rates) // 4], rates[3 * len(rates) // 4]] if len(rates) > 1 else None,
        "pairs": len(pairs),
        "instances": len({own.instance for own, _ in pairs}),
    }
    for key, _name, metric in _METRICS:
        fact |= estimate_ratio(pairs, metric).as_json(key)
    return fact


def _range_text(quartiles: Sequence[float] | None) -> str:
    return "{:.2f}-{:.2f}".format(*quartiles) if quartiles else "needs more than one round"


def _show(outcome: Interleaved, pairs: dict[str, list[Pair]], systems: dict[str, dict[str, str]]) -> None:
    columns = [("LOAD", lambda each: each.label), ("SYSTEM", lambda each: each.system)]
    print_series(outcome.series, columns, is_json=False)
    print_background(outcome.background_cores)
    print()
    print_ratios(
        " divided by ".join(f"{name} ({about['version']})" for name, about in systems.items()),
        ["LOAD"],
        [
            ([label], {name: estimate_ratio(each, metric) for _key, name, metric in _METRICS})
            for label, each in pairs.items()
        ],
    )
