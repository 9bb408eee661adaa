"""Tests that an interrupt or error loses only the current measurement and keeps the completed ones."""

from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from bench.cluster_pool import Setup
from bench.errors import BenchError, ChildFailed
from bench.load.generator_events import During
from bench.load.latencies import Latencies
from bench.load.plan import LoadPlan
from bench.load.window_results import Measurement
from bench.load_runner import measure_and_show
from bench.partial_results import exit_code, keep_partial_results
from bench.report.tables import print_facts
from bench.rounds import Cell
from bench.run_options import RunOptions
from bench.scenarios.endurance import Endurance
from bench.scenarios.membership_change import rate
from bench.systems import Cluster, Host, System


def measurement(plan: LoadPlan) -> Measurement:
    """Build a one-second measurement."""
    return Measurement(
        system="fake", plan=plan, operations=10, errors=0, seconds=1.0, latencies=Latencies.of_pairs([(100, 10)]),
        server_cpu_s={}, client_cpu_s=0.0, longest_gap_ms=0.0, longest_gap_from_s=0.0,
    )  # fmt: skip


class Windows(Cluster):
    """A fake cluster that completes a given number of measurements and then simulates Ctrl-C."""

    def __init__(self, count: int) -> None:
        self._left = count

    @property
    def servers(self) -> Mapping[str, int]:
        return {}

    async def leader(self, *, without: str = "") -> str:
        return "n1"

    async def measure(self, plan: LoadPlan, *, during: During | None = None) -> Measurement:
        if not self._left:
            raise KeyboardInterrupt
        self._left -= 1
        return measurement(plan)


class Fake(System):
    """A fake system that starts no process."""

    name = "fake"
    durability = asked = "none"
    settles_s = 0.0

    def __init__(self, windows: int) -> None:
        self._windows = windows

    def missing(self) -> str | None:
        return None

    def version(self) -> str:
        return "0"

    @asynccontextmanager
    async def running(self, folder: Path, hosts: Sequence[Host]) -> AsyncIterator[Cluster]:
        yield Windows(self._windows)


def measure(windows: int, folder: Path) -> int:
    """Measure two workloads in two rounds."""
    setup = Setup(Fake(windows))
    cells = [Cell(setup=setup, plan=LoadPlan(), label=label) for label in ("first", "second")]
    options = RunOptions(rounds=2, results=folder, data=folder, as_json=True)
    return measure_and_show("reads", cells, options, columns=[])


def test_an_interrupt_before_any_measurement_writes_no_result(tmp_path: Path) -> None:
    """Without any completed measurement, the interrupt propagates."""
    with pytest.raises(KeyboardInterrupt):
        measure(0, tmp_path)
    assert not list(tmp_path.iterdir())


def test_a_write_failure_caused_by_ctrl_c_counts_as_an_interrupt() -> None:
    """A write failure caused by Ctrl-C counts as an interrupt; an unrelated failure propagates."""
    failures: list[str] = []
    with keep_partial_results([1], failures):
        try:
            raise KeyboardInterrupt
        except KeyboardInterrupt as error:
            raise OSError("a write failed") from error
    assert exit_code(failures) == 130
    with pytest.raises(OSError, match="failed"), keep_partial_results([1], failures):
        raise OSError("a write failed")


def test_an_error_keeps_earlier_results() -> None:
    """An error is recorded with its reason, and propagates only if there are no results yet."""
    failures: list[str] = []
    with keep_partial_results([1], failures):
        raise ChildFailed("no replica leads")
    assert "no replica leads" in failures[0]
    assert exit_code(failures) == 3
    with pytest.raises(ChildFailed), keep_partial_results([], failures):
        raise ChildFailed("no replica leads")


def test_a_rate_after_the_end_of_the_measurement_is_refused() -> None:
    """A rate for a time after the measurement is refused, because 0 would look like an outage."""
    measured = measurement(LoadPlan())
    assert rate(measured, 0.0, 1.0) == 0.0
    with pytest.raises(BenchError, match="give more --seconds"):
        rate(measured, 0.5, 1.5)


def test_a_non_finite_figure_becomes_null_in_json(capsys: pytest.CaptureFixture[str]) -> None:
    """A non-finite figure, such as a percentile of no samples, becomes null in JSON."""
    print_facts([{"p50_ms": float("nan"), "p99_ms": 1.25}], is_json=False)
    assert capsys.readouterr().out.split()[-2:] == ["-", "1.25"]


def test_an_interrupted_soak_test_reports_its_rate_over_the_elapsed_time() -> None:
    """An interrupted soak test reports its rate over the elapsed time, and does not pass unchecked counters."""
    run = Endurance(plan=LoadPlan(seconds=3600.0), replicas=3, kill_every_s=0)
    sums = {"answered_sum": 500, "unknown": 0, "lost": 0, "doubled": 0}
    run.intervals.append({"at_s": 5.0, "failed": 0, "longest_gap_ms": 1.0, **sums})
    run.end_early()
    assert run.summary()["ops_per_s"] == 100.0
    assert run.summary()["unread"] is None
    assert not run.is_right
