"""Tests of the ratios and failover times that ``bench compare`` reports."""

import attrs
import pytest

from bench.commands.compare_systems import _gaps, _ratios
from bench.errors import ChildFailed
from bench.load.latencies import Latencies
from bench.load.plan import LoadPlan
from bench.load.window_results import Measurement, Series
from bench.scenarios.failover import FailoverTrial, _check


def measurement(system: str, operations: int = 1_000, connections: int = 16, gap_ms: float = 0.0) -> Measurement:
    """Build a five-second failover trial whose gap starts after one second."""
    return Measurement(
        system=system, plan=LoadPlan(outstanding=64, connections=connections), operations=operations, errors=0,
        seconds=5.0, latencies=Latencies.of_pairs([(100, 10)]), server_cpu_s={"n1": 1.0}, client_cpu_s=0.0,
        longest_gap_ms=gap_ms, longest_gap_from_s=1.0,
    )  # fmt: skip


def test_ratios_use_the_replog_row_with_the_same_connection_count() -> None:
    """Ratios use the replog row with the same connection count, even if another replog row is faster."""
    rows = [("replog", 4_000, 1), ("replog", 2_000, 16), ("etcd", 1_000, 16), ("replog-tls", 1_000, 1)]
    everybody = [Series([measurement(*row)]) for row in rows]
    found = [_ratios(series, everybody) for series in everybody]
    assert found[0] == found[1] == {}
    assert [(one["ours_connections"], one["ours_ops_ratio"]) for one in found[2:]] == [(16, 2.0), (1, 4.0)]


def test_a_late_fault_counts_only_if_its_whole_gap_was_measured() -> None:
    def late_trial(gap_from_s: float, gap_ms: float) -> FailoverTrial:
        measured = measurement("replog", gap_ms=gap_ms)
        measured = attrs.evolve(measured, longest_gap_from_s=gap_from_s, answers_per_10_ms=[1] * 500)
        return FailoverTrial(kind="partition", struck_at_s=2.0, measurement=measured)

    _check(late_trial(2.0, 500.0))
    for trial in (late_trial(2.0, 3_000.0), late_trial(1.0, 500.0)):
        with pytest.raises(ChildFailed, match="late"):
            _check(trial)


def test_no_ratio_is_computed_between_reads_and_puts() -> None:
    puts, theirs = measurement("replog"), measurement("etcd")
    reads = Series([attrs.evolve(theirs, plan=attrs.evolve(theirs.plan, work="stale"))])
    assert _ratios(reads, [Series([puts]), reads]) == {}


def test_the_median_outage_is_exact_only_if_most_outages_ended_in_time() -> None:
    """The median stays exact if one of three outages outlasts its measurement, but not if two do."""

    def said(*gaps_ms: float) -> str:
        strikes = [
            FailoverTrial(kind="kill", struck_at_s=1.0, measurement=measurement("etcd", gap_ms=ms)) for ms in gaps_ms
        ]
        return str(_gaps(strikes)["etcd"])

    assert said(300.0, 320.0, 4_000.0) == "320"
    assert said(300.0, 4_000.0, 4_000.0) == "over 4,000"


def test_the_busiest_server_keeps_its_cpu_time_if_each_round_has_another_leader() -> None:
    idle = dict.fromkeys(("n1", "n2", "n3"), 0.01)
    rounds = [attrs.evolve(measurement("replog"), server_cpu_s=idle | {leader: 0.09}) for leader in idle]
    assert [round(cpu_us) for cpu_us in Series(rounds).server_cpu_us_per_op()] == [90, 10, 10]
