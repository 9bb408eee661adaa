"""One seed's search: several runs of random steps, each in a new sandbox, which checks the invariants after each."""

import itertools
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Final

import attrs

from replog import testing
from replog.apply.execution.interrupts import repeat_interrupts
from replog.errors import CommandFailed, SchemaChanged, error_text
from replog.service.service import Service
from replog.state_machine import StateMachine, version_range

from .draws import Draws
from .example import StepWriter
from .report import MethodCounts, SeedResult, Violation, ViolationFound
from .service_workload import SIMULATION_START, own_methods
from .shrinking import SHRINKING_CHAIN_MAX, Failure, Shrinker, timer_failures_unlogged
from .steps import ENDS_OF_RUN, Call, Pause, Refusal, Restart, Setup, Step, StepSandbox, TooManyTimers, Upgrade
from .workload import Workload

AWAITED_TIMERS_MAX: Final = 2_000
"""The number of timers after which a seed's first run no longer waits for pending ones."""
HORIZON: Final = timedelta(days=3650)
"""A run does not wait for a timer that is due later than this after its start."""
_LATER_AWAITED_TIMERS_MAX: Final = 100
_RUN_STEPS: Final = (50, 150, 300, 300)
"""Fewer calls start fewer periodic timers, so a short run gets further in log time. A long one builds more state."""
_CLIENTS: Final = 3
_PAUSES_S: Final = (0.1, 0.2, 0.5, 2)
_DOWNTIMES_S: Final = (0, 0, 5, 60)
_TIMER_RATES: Final = (0, 0.02, 0.1)
"""How often a run waits for its next timers. Without such a wait, calls meet the rows before they expire."""
_TIMERS_AWAITED: Final = (1, 1, 3, 20)
_QUERY_RATE: Final = 0.2
_PAUSE_RATE: Final = 0.1
_RESTART_RATE: Final = 0.04
_DEPLOY_RATE: Final = 0.1
_MIGRATION_RATE: Final = 0.2
_CLOCK_DOUBT: Final = "an invariant failed, perhaps only because a sandbox moves log time and not the wall clock"


class Plan:
    """Draws the steps of one run. Each step runs before the next is drawn, so it can use what that has made."""

    def __init__(
        self, workloads: Sequence[Workload], newest: Sequence[int], sandbox: StepSandbox, random: Draws
    ) -> None:
        self._workloads = workloads
        self._newest = newest
        """The newest version of each build."""
        self._sandbox = sandbox
        self._random = random
        self._end = sandbox.now + HORIZON
        self._timer_rate = random.choice(_TIMER_RATES)
        self._commands = Counter[int]()
        """The number of commands of each client."""
        self._has_tried_activation = False

    def steps(self, count: int) -> Iterator[Step]:
        """Yield rounds of steps without end. An activation begins within the first ``count``."""
        random = self._random
        activation_round = random.randrange(1 + count // 2)
        for position in itertools.count():
            yield self._call(is_query=False)
            if random.random() < _QUERY_RATE:
                yield self._call(is_query=True)
            yield from self._version_steps(may_activate=position >= activation_round)
            if random.random() < _RESTART_RATE:
                yield Restart(self._sandbox.build, self._downtime())
            if random.random() < _PAUSE_RATE:
                yield Pause(timedelta(seconds=random.choice(_PAUSES_S)))
            if random.random() < self._timer_rate:
                yield from self._await_timers(random.choice(_TIMERS_AWAITED))

    def last_steps(self, timers_max: int) -> Iterator[Step]:
        """Yield the steps that finish a migration and let the pending timers run."""
        if self._sandbox.is_migrating:
            yield Upgrade(None)
        yield from self._await_timers(timers_max)

    def _call(self, *, is_query: bool) -> Call:
        random = self._random
        workload = self._workloads[_calling_build(self._sandbox, self._newest)]
        client = random.randrange(_CLIENTS)
        if is_query:
            payload = workload.query(random, client)
        else:
            self._commands[client] += 1
            payload = workload.command(random, client, self._commands[client])
        return Call(payload, is_query, tuple(random.borrowed))

    def _version_steps(self, *, may_activate: bool) -> Iterator[Step]:
        sandbox = self._sandbox
        last_build = len(self._newest) - 1
        if sandbox.is_migrating:
            if self._random.random() < _MIGRATION_RATE:
                yield Upgrade(1)
        elif may_activate and sandbox.version < self._newest[-1] and not self._has_tried_activation:
            self._has_tried_activation = True
            yield Restart(last_build)
            yield Upgrade(0)
        elif last_build and sandbox.version <= self._newest[0] and self._random.random() < _DEPLOY_RATE:
            yield Restart(last_build - sandbox.build)

    def _downtime(self) -> timedelta:
        """Return the length of an outage. In a run that waits for timers, it may make the next ones very late."""
        downtime = timedelta(seconds=self._random.choice(_DOWNTIMES_S))
        if downtime and self._timer_rate:
            downtime += self._random.choice((0, 1, 3)) * (self._sandbox.until_next_timer(self._end) or timedelta(0))
        return downtime

    def _await_timers(self, count: int) -> Iterator[Step]:
        sandbox = self._sandbox
        enough = sandbox.timers_fired + count
        while sandbox.timers_fired < enough and (duration := sandbox.until_next_timer(self._end)) is not None:
            yield Pause(duration)


def _calling_build(sandbox: StepSandbox, newest: Sequence[int]) -> int:
    """Return the build whose clients call. Those of a new version wait for its activation."""
    return sandbox.build if sandbox.version == newest[sandbox.build] else 0


class Search:
    """Runs one seed, and counts what its steps have done.

    Args:
        load: Returns new workloads for a run: that of the state machine, and that of the build to deploy, if any.
        trace: Called with a line for each step.
    """

    def __init__(
        self, load: Callable[[], Sequence[Workload]], seed: int, trace: Callable[[str], None] | None = None
    ) -> None:
        self._load = load
        self._trace = trace
        self._random = Draws(seed)
        self._result = SeedResult(seed)
        self._findings = self._result.findings
        self._chain_max = SHRINKING_CHAIN_MAX
        machines = [workload.machine() for workload in load()]
        self._oldest = version_range(machines[0])[0]
        self._newest = [version_range(machine)[1] for machine in machines]
        self._prefixes = ["", *(f"{type(one).__module__}:{type(one).__name__}." for one in machines[1:])]
        """What precedes the names of each build's methods in the report."""
        for prefix, machine in zip(self._prefixes, machines, strict=True):
            self._findings.required |= {prefix + name for name in _required_methods(machine)}

    def run(self, steps: int) -> SeedResult:
        """Make runs until they have had ``steps`` steps, or until the first violation."""
        timers_max = AWAITED_TIMERS_MAX
        try:
            with repeat_interrupts(), timer_failures_unlogged():
                while steps:
                    count = min(steps, self._random.choice(_RUN_STEPS))
                    self._run_once(count, timers_max)
                    steps -= count
                    timers_max = _LATER_AWAITED_TIMERS_MAX
        except ViolationFound as found:
            self._result.violation = found.violation
        return self._result

    def _run_once(self, count: int, timers_max: int) -> None:
        """Run up to ``count`` random steps and then the final steps in a new sandbox. Explain a violation."""
        workloads = self._load()
        setup = Setup([workload.machine for workload in workloads], SIMULATION_START, self._first_version())
        sandbox = StepSandbox(setup, self._chain_max, is_watched=True)
        writer = StepWriter(setup, sandbox)
        plan = Plan(workloads, self._newest, sandbox, self._random)
        self._random.begin_run()
        self._say("# a new sandbox")
        taken: list[Step] = []
        try:
            with suppress(TooManyTimers):
                for step in itertools.chain(itertools.islice(plan.steps(count), count), plan.last_steps(timers_max)):
                    taken.append(attrs.evolve(step, number=len(taken) + 1))
                    if self._trace is not None:
                        self._trace(writer.source(step, set()))
                    self._take(taken[-1], sandbox)
        except (testing.InvariantViolated, testing.TimerLoop) as failure:
            self._explain(setup, taken, failure)
        finally:
            self._findings.timer_failures = sandbox.failed_timers | self._findings.timer_failures

    def _first_version(self) -> int | None:
        """Return an old version for half of the runs of a class that has one, so that they activate the newest."""
        has_own_migration = len(self._newest) == 1 and self._oldest < self._newest[0]
        if has_own_migration and self._random.random() < 0.5:
            return self._random.randrange(self._oldest, self._newest[0])
        return None

    def _explain(self, setup: Setup, steps: list[Step], failure: Failure) -> None:
        """Raise ``ViolationFound`` with a shrunk example, unless a cluster might not have the failure."""
        shrinker = Shrinker(setup, self._chain_max)
        example = shrinker.example(steps, failure)
        self._chain_max = shrinker.chain_max
        if example is None:  # a long chain of timers that ends
            return
        description = example.after(example.failure)
        if isinstance(failure, testing.InvariantViolated) and _may_be_due_to_clocks(setup, example.steps):
            self._findings.doubts.setdefault(_CLOCK_DOUBT, description)
            return
        raise ViolationFound(Violation("state machine", description))

    def _take(self, step: Step, sandbox: StepSandbox) -> None:
        """Run a step, count it, and keep the values that it has made."""
        build = sandbox.build
        caller = _calling_build(sandbox, self._newest)
        is_callers_version = sandbox.version == self._newest[caller]
        method = _method_name(step, sandbox) if isinstance(step, Call) else ""
        self._result.steps += 1
        refusal, made = sandbox.run(step, keeps_values=True)
        self._random.add(made, method, is_command=isinstance(step, Call) and not step.is_query)
        if refusal is not None:
            self._say(f"# {_text_of(refusal)}")
        match step:
            case Call():
                self._count_call(step, refusal)
                if method and is_callers_version:
                    counts = MethodCounts(1, 1) if refusal is None else MethodCounts(1, 0, _text_of(refusal))
                    self._findings.count(self._prefixes[caller] + method, counts)
            case Restart() if step.build != build:
                self._count_deploy(step, refusal)
            case Restart():
                self._count_fault("outage" if step.downtime else "restart")
            case Upgrade() if refusal is not None:
                self._count_fault("activation_failed")
                self._findings.doubts.setdefault("an activation failed", _text_of(refusal))
            case Upgrade():
                self._count_fault("activation" if step.steps == 0 else "migration_step")

    def _count_call(self, call: Call, refusal: Refusal | None) -> None:
        self._random.end_call(has_succeeded=refusal is None)
        self._result.operations += 1
        findings = self._findings
        if call.is_query:
            if isinstance(refusal, CommandFailed):
                findings.queries_failed += 1
                findings.query_failure = findings.query_failure or refusal.text
            return
        self._result.commands_applied += 1
        findings.has_command_succeeded |= refusal is None
        if isinstance(refusal, CommandFailed):
            self._result.commands_failed += 1
            findings.failure = findings.failure or refusal.text

    def _count_deploy(self, step: Restart, refusal: Refusal | None) -> None:
        if isinstance(refusal, SchemaChanged) and step.build:
            raise refusal
        self._count_fault("code_changed" if refusal is None else "rollback_refused")

    def _count_fault(self, kind: str) -> None:
        self._result.faults[kind] = self._result.faults.get(kind, 0) + 1

    def _say(self, line: str) -> None:
        if self._trace is not None:
            self._trace(line)


def _may_be_due_to_clocks(setup: Setup, steps: list[Step]) -> bool:
    """Return whether failing steps use both clocks, and are not known to fail while those agree as on a cluster."""
    watched = StepSandbox(setup, SHRINKING_CHAIN_MAX, is_watched=True)
    with suppress(*ENDS_OF_RUN):
        watched.run_all(steps)
    if not watched.mixes_clocks:
        return False
    if watched.now > setup.start:
        return True
    return Shrinker(setup._replace(start=datetime.now(UTC))).failure_of(steps) is None


def _required_methods(machine: StateMachine) -> set[str]:
    return own_methods(type(machine)) if isinstance(machine, Service) else {"apply"}


def _method_name(call: Call, sandbox: StepSandbox) -> str:
    """Return the name under which the report counts a call, or "" if the service has no such method."""
    if not issubclass(sandbox.active_class, Service):
        return "query" if call.is_query else "apply"
    method = sandbox.method_of(call)
    return "" if method is None else method.name


def _text_of(refusal: Refusal) -> str:
    return refusal.text if isinstance(refusal, CommandFailed) else error_text(refusal).decode()
