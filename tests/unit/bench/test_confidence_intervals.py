"""The confidence intervals, checked on seeded synthetic slices whose true ratio is known."""

import math
import random

import pytest

from bench import confidence_intervals
from bench.confidence_intervals import Ratio, estimate_ratio, paired, t_critical
from bench.interleaving import round_orders, split_rounds
from bench.load.latencies import Latencies
from bench.load.plan import LoadPlan
from bench.load.window_results import Measurement, Series
from bench.report.ratios import describe

PLAN = LoadPlan()


def one_slice(operations: int, instance: int = 0, number: int = 0, latency_us: int = 100) -> Measurement:
    """Return a slice of one second in which the server used one core and the client half a core."""
    return Measurement(
        system="fake", plan=PLAN, operations=operations, errors=0, seconds=1.0,
        latencies=Latencies.of_pairs([(latency_us, operations)] if operations else []), server_cpu_s={"n1": 1.0},
        client_cpu_s=0.5, longest_gap_ms=0.0, longest_gap_from_s=0.0, instance=instance, round=number,
    )  # fmt: skip


def simulate(seed: int, true_ratio: float, *, instance_bias: float) -> Ratio:
    """Simulate 60 rounds on 10 instances, on a machine whose speed swings by a factor of two every 20 s."""
    rng = random.Random(seed)
    slices: tuple[list[Measurement], list[Measurement]] = ([], [])
    now_s = rng.uniform(0, 40)
    for instance, rounds in enumerate(split_rounds(60, 10)):
        rates = [10_000 * factor * rng.lognormvariate(0, instance_bias) for factor in (true_ratio, 1.0)]
        for number, order in zip(rounds, round_orders([0, 1], len(rounds), rng), strict=True):
            for side in order:
                now_s += 0.55
                speed = 2 ** (0.5 * math.sin(2 * math.pi * now_s / 40)) * rng.lognormvariate(0, 0.05)
                slices[side].append(one_slice(round(rates[side] * speed), instance, number))
    return estimate_ratio(paired(*slices), confidence_intervals.throughput)


@pytest.mark.parametrize(("degrees", "bound"), [(1, 12.706), (2, 4.303), (5, 2.571), (9, 2.262), (30, 2.042)])
def test_critical_values_match_the_table(degrees: int, bound: float) -> None:
    assert t_critical(degrees) == pytest.approx(bound, abs=0.001)


@pytest.mark.slow
@pytest.mark.parametrize(("true_ratio", "instance_bias"), [(1.0, 0.0), (1.0, 0.1), (3.0, 0.03)])
def test_the_interval_covers_the_true_ratio_95_times_in_100(true_ratio: float, instance_bias: float) -> None:
    """An interval that treats slices as independent fails the cases with instance bias."""
    bounds = [simulate(seed, true_ratio, instance_bias=instance_bias).interval for seed in range(400)]
    covered = sum(each is not None and each[0] <= true_ratio <= each[1] for each in bounds)
    assert 0.92 <= covered / len(bounds) <= 0.98


@pytest.mark.slow
@pytest.mark.parametrize(("true_ratio", "verdict"), [(0.95, "lower"), (1.05, "higher")])
def test_five_percent_is_detected_under_drift(true_ratio: float, verdict: str) -> None:
    assert sum(simulate(seed, true_ratio, instance_bias=0.01).verdict == verdict for seed in range(100)) >= 90


def test_one_instance_gives_no_interval_however_many_slices_it_has() -> None:
    ratio = estimate_ratio([(one_slice(200), one_slice(100))] * 30, confidence_intervals.throughput)
    assert ratio.as_json("rate") == {"rate": 2.0, "rate_interval": None, "rate_verdict": "no interval"}


def test_an_unpaired_slice_is_excluded() -> None:
    ours = [one_slice(10, 0, 0), one_slice(11, 0, 1), one_slice(12, 1, 2)]
    theirs = [one_slice(20, 0, 0), one_slice(22, 1, 2)]
    assert [(a.operations, b.operations) for a, b in paired(ours, theirs)] == [(10, 20), (12, 22)]


def test_a_stall_that_fills_a_slice_counts() -> None:
    pairs = [(one_slice(0), one_slice(100)), (one_slice(100), one_slice(100))]
    assert estimate_ratio(pairs, confidence_intervals.throughput).value == pytest.approx(0.5)
    assert Series([own for own, _ in pairs]).cpu_us_per_op == pytest.approx(15_000)


@pytest.mark.parametrize(
    "metric", [confidence_intervals.throughput, confidence_intervals.p50_latency, confidence_intervals.total_cpu]
)
def test_a_system_that_answered_nothing_gives_no_ratio(metric: confidence_intervals.Metric) -> None:
    assert estimate_ratio([(one_slice(100), one_slice(0))], metric).as_json("x")["x"] is None


def test_latency_and_cpu_ratios_divide_replog_by_the_other_system() -> None:
    pairs = [(one_slice(400, latency_us=100), one_slice(100, latency_us=200))]
    for metric in (confidence_intervals.p50_latency, confidence_intervals.p99_latency):
        assert estimate_ratio(pairs, metric).value == pytest.approx(0.5)
    for metric in (confidence_intervals.server_cpu, confidence_intervals.client_cpu, confidence_intervals.total_cpu):
        assert estimate_ratio(pairs, metric).value == pytest.approx(0.25)


def test_the_table_says_whether_a_ratio_differs_from_one() -> None:
    assert describe(Ratio(0.95, (0.92, 0.98), 10)) == "yes, 5.0 % lower"
    assert describe(Ratio(1.01, (0.98, 1.04), 10)) == "not significant (-2.0 to +4.0 %)"
