"""The result of one measurement window, and aggregates over repeated windows."""

import statistics
from collections.abc import Sequence
from functools import cached_property
from typing import Any

import attrs

from .latencies import Latencies
from .plan import LoadPlan

CLIENT_BOUND_SHARE = 0.95
"""The share of a core above which a single-threaded load generator counts as the bottleneck."""


@attrs.frozen(kw_only=True)
class Measurement:
    """The result of running one workload on one system for one measurement window.

    Attributes:
        operations: The number of operations that completed within the window.
        errors: The number of operations that failed within the window, or were unsent at its end.
        unsent: How many of those an open loop had not sent yet, although they were due.
        seconds: The length of the window.
        latencies: The latencies of the completed operations.
        server_cpu_s: The user and system CPU time of each server during the window, by name.
        client_cpu_s: The CPU time of the load generator, or 0 if the callers run inside a server process.
        longest_gap_ms: The longest time in which no caller received a reply.
        longest_gap_from_s: The start of that gap, relative to the start of the window.
        answers_per_10_ms: The number of replies in each 10 ms, if the plan requested a timeline.
        gaps: The longest gaps between replies as (length, start) in seconds, if the plan requested a timeline.
        server_memory_mib: The resident memory of all servers after a slice, without mapped files, or else 0.
        server_written_bytes: What all servers have written to storage for the operations of a slice, or else 0.
        is_client_single_threaded: Whether the load generator can use only one core.
        instance: When systems are measured alternately, how many times the cluster had been recreated.
        round: When systems are measured alternately, the number of the round, from 0.
    """

    system: str
    plan: LoadPlan
    operations: int
    errors: int
    unsent: int = 0
    seconds: float
    latencies: Latencies
    server_cpu_s: dict[str, float]
    client_cpu_s: float
    longest_gap_ms: float
    longest_gap_from_s: float
    answers_per_10_ms: tuple[int, ...] = ()
    gaps: tuple[tuple[float, float], ...] = ()
    server_memory_mib: float = 0.0
    server_written_bytes: float = 0.0
    is_client_single_threaded: bool = False
    instance: int = 0
    round: int = 0

    @property
    def per_s(self) -> float:
        return self.operations / self.seconds

    @property
    def cpu_us_per_op(self) -> float:
        """CPU microseconds per completed operation, summed over the servers and the load generator."""
        return self._per_op_us(sum(self.server_cpu_s.values()) + self.client_cpu_s)

    @property
    def client_cpu_us_per_op(self) -> float:
        return self._per_op_us(self.client_cpu_s)

    def server_cpu_us_per_op(self, server: str) -> float:
        """Return one server's CPU microseconds per completed operation."""
        return self._per_op_us(self.server_cpu_s[server])

    def _per_op_us(self, seconds: float) -> float:
        return seconds * 1e6 / self.operations if self.operations else float("nan")

    @property
    def is_client_bound(self) -> bool:
        """Whether the load generator saturated its core, so that the system may be faster than measured."""
        return self.is_client_single_threaded and self.client_cpu_s >= CLIENT_BOUND_SHARE * self.seconds

    def as_json(self) -> dict[str, Any]:
        """Return the measurement as a dictionary for the result file."""
        fields = attrs.asdict(self, filter=lambda field, _: field.name not in ("latencies", "gaps"))
        return fields | {
            "ops_per_s": self.per_s,
            "cpu_us_per_op": self.cpu_us_per_op,
            "is_client_bound": self.is_client_bound,
            "latencies_us": self.latencies.pairs(),
        }


@attrs.define(slots=False)
class Series:
    """Repeated measurements of one workload on one system. Rates and CPU are medians; latencies are pooled."""

    rounds: Sequence[Measurement] = attrs.field(validator=attrs.validators.min_len(1))
    label: str = ""
    """The text that distinguishes this series from the other rows of its table."""

    @property
    def plan(self) -> LoadPlan:
        return self.rounds[0].plan

    @property
    def system(self) -> str:
        return self.rounds[0].system

    @property
    def per_s(self) -> float:
        return statistics.median(each.per_s for each in self.rounds)

    @property
    def per_s_range(self) -> tuple[float, float]:
        return min(each.per_s for each in self.rounds), max(each.per_s for each in self.rounds)

    @property
    def errors(self) -> int:
        return sum(each.errors for each in self.rounds)

    @property
    def operations(self) -> int:
        return sum(each.operations for each in self.rounds)

    @property
    def cpu_us_per_op(self) -> float:
        return statistics.median(each.cpu_us_per_op for each in self._answered)

    @property
    def client_cpu_us_per_op(self) -> float:
        return statistics.median(each.client_cpu_us_per_op for each in self._answered)

    def server_cpu_us_per_op(self) -> list[float]:
        """Return the median CPU microseconds per operation of the busiest server, of the second busiest, and so on.

        Each round ranks its own servers, because the rounds can have different leaders.
        """
        names = self.rounds[0].server_cpu_s
        ranked = [sorted(map(each.server_cpu_us_per_op, names), reverse=True) for each in self._answered]
        return [statistics.median(same_rank) for same_rank in zip(*ranked, strict=True)]

    @property
    def _answered(self) -> Sequence[Measurement]:
        """Return the rounds in which at least one operation completed, since only those have a CPU cost per operation.

        If no operation completed in any round, return all rounds.
        """
        return [each for each in self.rounds if each.operations] or self.rounds

    @cached_property
    def latencies(self) -> Latencies:
        return Latencies.merged(each.latencies for each in self.rounds)

    @property
    def longest_gap_ms(self) -> float:
        return max(each.longest_gap_ms for each in self.rounds)

    @property
    def is_client_bound(self) -> bool:
        """Whether the load generator was the bottleneck in at least half of the rounds."""
        return statistics.median(each.is_client_bound for each in self.rounds) >= 0.5

    def summary(self) -> dict[str, Any]:
        """Return the series' table row in the form that ``--json`` prints."""
        return {
            "system": self.system,
            "clients": self.plan.outstanding,
            "connections": min(self.plan.connections, self.plan.outstanding),
            "ops_per_s": round(self.per_s, 1),
            "ops_per_s_range": [round(each, 1) for each in self.per_s_range],
            "p50_ms": self.latencies.percentile_ms(50),
            "p99_ms": self.latencies.percentile_ms(99),
            "p999_ms": self.latencies.percentile_ms(99.9),
            "max_ms": self.latencies.max_ms,
            "errors": self.errors,
            "cpu_us_per_op": round(self.cpu_us_per_op, 2),
            "server_cpu_us_per_op": [round(each, 2) for each in self.server_cpu_us_per_op()],
            "client_cpu_us_per_op": round(self.client_cpu_us_per_op, 2),
            "rounds": len(self.rounds),
            "is_client_bound": self.is_client_bound,
        }
