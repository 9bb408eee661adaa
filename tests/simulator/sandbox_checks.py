"""Repeats the calls of a simulated cluster in a sandbox, to find timer loops and to shrink a service's failure."""

from collections.abc import Iterator, Sequence
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Final

from replog.sim import load_workload
from replog.sim.report import SeedResult
from replog.sim.search import Search
from replog.sim.service_workload import SIMULATION_START
from replog.sim.shrinking import RUN_DUE_TIMERS, Example, Shrinker, timer_failures_unlogged
from replog.sim.steps import Call, Pause, Restart, Setup, Step
from replog.sim.workload import Workload

from .checkers import runs
from .checkers.violations import Violation

PAUSE_MAX: Final = timedelta(minutes=1)
"""Clock faults can move log time by years, so a failure is first replayed with pauses of at most this length."""
EXTRA_STEPS: Final = 400


def search_further(state_machine: str, seed: int) -> SeedResult:
    """Run the search of ``replog sim``. A cluster spends its events on faults, and runs only some dozens of calls."""
    return Search(partial(_workloads, state_machine), seed).run(EXTRA_STEPS)


def _workloads(state_machine: str) -> list[Workload]:
    return [load_workload(state_machine)]


def with_example(violation: Violation, workload: Workload, calls: Sequence[runs.Step]) -> Violation:
    """Add a minimal example to a violation, if the ``calls`` that have taken effect also fail in a sandbox."""
    example = _shrunk(workload, calls, [])
    return violation if example is None else violation._replace(sentence=example.after(violation.sentence))


def check_unfinished(workload: Workload, calls: Sequence[runs.Step]) -> Violation | None:
    """Repeat the calls of a running simulation in a sandbox, which detects a timer loop. Return any failure, shrunk."""
    example = _shrunk(workload, calls, [RUN_DUE_TIMERS])
    return None if example is None else Violation("state machine", example.after(example.failure))


def _shrunk(workload: Workload, calls: Sequence[runs.Step], last_steps: list[Step]) -> Example | None:
    commands = [call.command for call in calls if not call.is_migration]
    time_ms = commands[0].time_ms if commands else 0
    start = datetime.fromtimestamp(time_ms // 1000, UTC) if time_ms else SIMULATION_START
    steps: list[Step] = []
    for command in commands:
        if command.time_ms > time_ms:
            steps.append(Pause(timedelta(milliseconds=command.time_ms - time_ms)))
        time_ms = command.time_ms
        if not command.is_timer:
            steps.append(Call(command.payload))
    shrinker = Shrinker(Setup([workload.machine], start))
    with timer_failures_unlogged():
        for variant in _variants(steps + last_steps):
            failure = shrinker.failure_of(variant)
            if failure is not None and (example := shrinker.example(variant, failure)):
                return example
    return None


def _variants(steps: list[Step]) -> Iterator[list[Step]]:
    """Yield the forms of a simulation's steps that may reproduce its failure, the cheapest first."""
    brief = [Pause(min(step.duration, PAUSE_MAX)) if isinstance(step, Pause) else step for step in steps]
    yield brief
    restarting: list[Step] = []
    for step in brief:
        restarting += [Restart(), step] if isinstance(step, Call) else [step]
    yield restarting
    if steps != brief:
        yield steps
