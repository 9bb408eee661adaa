"""The results of a search, and the verdict that they support."""

from collections.abc import Iterable
from typing import Literal, NamedTuple

import msgspec

type Verdict = Literal["CLEAN", "INCONCLUSIVE", "VIOLATED"]


class Violation(NamedTuple):
    """A violated invariant: the name of the checker and a one-sentence description."""

    checker: str
    sentence: str


class ViolationFound(Exception):
    """Raised to end a simulation at its first violation."""

    def __init__(self, violation: Violation) -> None:
        super().__init__(f"{violation.checker}: {violation.sentence}")
        self.violation = violation


class MethodCounts(msgspec.Struct, frozen=True):
    """How the calls of one method have ended."""

    calls: int = 0
    successes: int = 0
    """The calls that were neither rejected nor failed."""
    refusal: str = ""
    """The first rejection or exception."""

    def __add__(self, later: MethodCounts) -> MethodCounts:
        return MethodCounts(self.calls + later.calls, self.successes + later.successes, self.refusal or later.refusal)


class Findings(msgspec.Struct):
    """What a run has to tell the state machine's author, such as its exceptions. These are not violations."""

    failure: str = ""
    """The exception type and message of the first failed command."""
    queries_failed: int = 0
    query_failure: str = ""
    """The exception type and message of the first failed query."""
    timer_failures: dict[str, str] = {}
    """The first exception type and message of each method of a service that has failed as a timer."""
    methods: dict[str, MethodCounts] = {}
    """The calls of each public method. A plain state machine has the methods ``apply`` and ``query``."""
    required: set[str] = set()
    """The methods that must succeed once for the verdict CLEAN."""
    has_command_succeeded: bool = False
    doubts: dict[str, str] = {}
    """Other reasons against the verdict CLEAN, such as a failed activation. Each kind keeps its first description."""

    @property
    def untested(self) -> list[str]:
        """The required methods that have never succeeded."""
        return sorted(name for name in self.required if not self.methods.get(name, MethodCounts()).successes)

    def count(self, method: str, counts: MethodCounts) -> None:
        """Add calls of a method."""
        self.methods[method] = self.methods.get(method, MethodCounts()) + counts

    def verdict(self, *, has_violation: bool) -> Verdict:
        """Return the verdict. It is CLEAN only if a command and each required method have succeeded."""
        if has_violation:
            return "VIOLATED"
        if self.untested or self.doubts or not self.has_command_succeeded:
            return "INCONCLUSIVE"
        return "CLEAN"


def joined(all_found: Iterable[Findings]) -> Findings:
    """Combine findings, keeping the first failure of each kind and adding up the counts."""
    together = Findings()
    for found in all_found:
        together.failure = together.failure or found.failure
        together.queries_failed += found.queries_failed
        together.query_failure = together.query_failure or found.query_failure
        together.timer_failures = found.timer_failures | together.timer_failures
        together.required |= found.required
        together.has_command_succeeded |= found.has_command_succeeded
        together.doubts = found.doubts | together.doubts
        for method, counts in found.methods.items():
            together.count(method, counts)
    return together


class SeedResult(msgspec.Struct):
    """The statistics of one seed, and its first violation if it had one. ``SimulationReport`` describes the fields."""

    seed: int
    steps: int = 0
    faults: dict[str, int] = {}
    commands_applied: int = 0
    commands_failed: int = 0
    operations: int = 0
    violation: Violation | None = None
    findings: Findings = msgspec.field(default_factory=Findings)

    @property
    def verdict(self) -> Verdict:
        """The verdict for this seed alone."""
        return self.findings.verdict(has_violation=self.violation is not None)


class SimulationReport(msgspec.Struct):
    """The combined statistics and violations of many seeds."""

    seeds: int = 0
    steps: int = 0
    faults: dict[str, int] = {}
    """The restarts, outages, deploys, activations and migration steps, by kind."""
    commands_applied: int = 0
    commands_failed: int = 0
    """The commands that have raised anything but a service's ``Rejected``."""
    operations: int = 0
    """The commands and the queries."""
    violations: list[tuple[int, str, str]] = []
    """One (seed, checker name, description) tuple for each failing seed."""
    seconds: float = 0.0
    findings: Findings = msgspec.field(default_factory=Findings)
    """The successes of each method, and the exceptions that are no violation."""

    @property
    def verdict(self) -> Verdict:
        """``"VIOLATED"``, ``"CLEAN"``, or ``"INCONCLUSIVE"`` if a method of the service has never succeeded."""
        return self.findings.verdict(has_violation=bool(self.violations))
