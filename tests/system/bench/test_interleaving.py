"""The schedule of interleaved slices, and the protocol between the benchmark and a load generator.

These tests start processes. The others are in ``tests/unit/bench/test_interleaving.py``.
"""

import os
import sys
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio
import trio.testing

from bench.cluster_pool import Setup
from bench.confidence_intervals import paired
from bench.errors import ChildFailed
from bench.interleaving import Interleaved, measure_interleaved
from bench.load import burst_runner
from bench.load.burst_runner import GeneratorCommand
from bench.load.generator_events import During
from bench.load.plan import LoadPlan
from bench.load.window_results import Measurement
from bench.rounds import Cell
from bench.run_options import RunOptions
from bench.systems import Cluster, Host, System

pytestmark = pytest.mark.slow

GENERATOR = """
import json, sys
def emit(**fields): print(json.dumps(fields), flush=True)
emit(event="ready")
for count, line in enumerate(sys.stdin, 1):
    if count == int(sys.argv[1]):
        sys.exit("out of order")
    if line == "verify\\n":
        emit(event="ready")
        continue
    emit(event="result", operations=count, errors=0, seconds=float(line.split()[1]), latencies_us=[[100, count]],
         longest_gap_ms=0, longest_gap_from_s=0)
    emit(event="ready", operations=2 * count)
"""
"""A fake load generator. It reports request N as N operations, and exits at the request given by its argument."""


class Fake(System, Cluster):
    """A system without servers that counts its starts."""

    durability = asked = "none"

    def __init__(self, name: str, *, failing_request: int = 0, failing_start: int = 0) -> None:
        self.name = name
        self.starts = 0
        self._failing_request = failing_request
        self._failing_start = failing_start

    def missing(self) -> str | None:
        return None

    def version(self) -> str:
        return "0"

    @asynccontextmanager
    async def running(self, folder: Path, hosts: Sequence[Host]) -> AsyncIterator[Cluster]:
        self.starts += 1
        if self.starts == self._failing_start:
            raise ChildFailed("no leader")
        self._folder = folder
        yield self

    @property
    def servers(self) -> Mapping[str, int]:
        return {}

    async def leader(self, *, without: str = "") -> str:
        return "n1"

    async def measure(self, plan: LoadPlan, *, during: During | None = None) -> Measurement:
        raise AssertionError("slices must use the running generator")

    async def generator(self, plan: LoadPlan) -> GeneratorCommand:
        words = [sys.executable, "-c", GENERATOR, str(self._failing_request)]
        return GeneratorCommand(words=words, log_path=self._folder / "load.log")


def run(folder: Path, *systems: Fake, work: str = "put") -> Interleaved:
    """Run six rounds on two instances."""
    groups = [[Cell(setup=Setup(system), plan=LoadPlan(work=work)) for system in systems]]
    options = RunOptions(rounds=6, seconds=0.3, warmup=1.0)
    return trio.run(lambda: measure_interleaved("test", groups, options=options, instances=2, folder=folder))


@pytest.mark.processes
def test_a_generator_serves_all_rounds_of_an_instance_and_its_warm_up_is_discarded(tmp_path: Path) -> None:
    systems = Fake("a"), Fake("b")
    outcome = run(tmp_path, *systems)
    assert [system.starts for system in systems] == [2, 2]
    assert [series.system for series in outcome.series] == ["a", "b"]
    for series in outcome.series:
        found = [(each.instance, each.round, each.operations) for each in series.rounds]
        assert found == [(0, 0, 2), (0, 1, 3), (0, 2, 4), (1, 3, 2), (1, 4, 3), (1, 5, 4)]
    assert not outcome.failures
    assert not list(tmp_path.iterdir())


@pytest.mark.processes
def test_a_failed_generator_loses_only_its_remaining_slices(tmp_path: Path) -> None:
    outcome = run(tmp_path, Fake("a"), Fake("b", failing_request=3))
    whole, broken = outcome.series
    assert len(whole.rounds) == 6
    assert [own.round for own, _ in paired(whole.rounds, broken.rounds)] == [0, 3]
    assert ["out of order" in failure for failure in outcome.failures] == [True, True]


@pytest.mark.processes
def test_the_slices_of_a_wrong_result_are_discarded(tmp_path: Path) -> None:
    """The fifth request is ``verify``, after the warm-up and three slices."""
    outcome = run(tmp_path, Fake("a"), Fake("b", failing_request=5), work="transfer")
    assert [(series.system, len(series.rounds)) for series in outcome.series] == [("a", 6)]
    assert len(outcome.failures) == 2


@pytest.mark.processes
def test_a_cluster_that_does_not_start_ends_the_run_only_on_the_first_instance(tmp_path: Path) -> None:
    with pytest.raises(ChildFailed):
        run(tmp_path, Fake("a"), Fake("b", failing_start=1))
    outcome = run(tmp_path, Fake("a"), Fake("b", failing_start=2))
    assert [len(series.rounds) for series in outcome.series] == [6, 3]
    assert len(outcome.failures) == 1


@pytest.mark.processes
def test_two_loads_on_one_cluster_do_not_count_each_others_writes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each slice writes 100 bytes, and half of its operations are measured."""
    written = []

    async def write(_read_cpu_s: object) -> None:
        written.append(100)

    monkeypatch.setattr(burst_runner, "wait_until_quiet", write)
    monkeypatch.setattr(burst_runner, "written_bytes", lambda _pid: sum(written))
    monkeypatch.setattr(burst_runner, "with_children", lambda pid: [pid])
    monkeypatch.setattr(Fake, "servers", {"n1": os.getpid()})
    setup = Setup(Fake("a"))
    cells = [Cell(setup=setup, plan=LoadPlan(connections=count)) for count in (1, 2)]
    options = RunOptions(rounds=4, seconds=0.3, warmup=1.0)
    outcome = trio.run(lambda: measure_interleaved("test", [cells], options=options, instances=1, folder=tmp_path))
    assert [[each.server_written_bytes for each in series.rounds] for series in outcome.series] == [[50] * 4] * 2


@pytest.mark.processes
def test_open_loops_share_a_quarter_of_the_slower_rate(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    class Faster(Fake):
        async def generator(self, plan: LoadPlan) -> GeneratorCommand:
            code = GENERATOR.replace("operations=count", "operations=2 * count")
            return GeneratorCommand(words=[sys.executable, "-c", code, "0"], log_path=tmp_path / "load.log")

    monkeypatch.setattr("os.sync", lambda: None)
    group = [Cell(setup=Setup(system), plan=LoadPlan(), open_label="open") for system in (Faster("a"), Fake("b"))]
    options = RunOptions(rounds=1, seconds=0.3, warmup=0.0)
    outcome = trio.run(lambda: measure_interleaved("test", [group], options=options, instances=1, folder=tmp_path))
    assert [each.per_s for each in outcome.series[:2]] == [2 / 6, 1 / 6]  # a slice is lengthened to span flushes
    assert [(each.label, each.plan.rate_per_s) for each in outcome.series[2:]] == [("open", 1 / 24)] * 2
