"""A brief forward step of all wall clocks, as when their time server is wrong.

The step is large enough to be doubted, and is corrected long before a node would believe it. So the check "log time is
not in the future" still applies, unless a majority of the voters restarts during the step.
"""

from replog.paxos.ballot import NodeId

from .targets import FaultTargets

_LAST_DIGITS = (6, 7, 8)
"""Only seeds that end in these digits have a step. The seeds that tests and mutants name mostly end in others."""
_DAY_MS = 86_400_000


class ClockStep:
    """Steps all clocks at most once. No other fault of the simulation may set a clock."""

    def __init__(self, targets: FaultTargets) -> None:
        self._targets = targets
        self._runs_before: dict[NodeId, int] = {}
        """The run number of each node when the step began. It is empty outside the step."""
        self._was_accepted = False

    def schedule(self) -> None:
        """Draw when the clocks step, if this seed has a step. Other seeds run as if this fault did not exist."""
        if self._targets.scheduler.seed % 10 in _LAST_DIGITS:
            random = self._targets.scheduler.stream("clock step")
            step_ms = random.choice((8, 365, 3650)) * _DAY_MS
            self._targets.after(random.random(), self.begin, step_ms, random.uniform(0.2, 1.5))

    def begin(self, step_ms: int, duration_s: float) -> None:
        self._targets.scheduler.trace_line(f"-- all clocks step {step_ms // _DAY_MS} days ahead")
        self._targets.count["clock_step"] += 1
        for node, host in self._targets.hosts.items():
            self._runs_before[node] = host.run_number
            host.wall_skew_ms = step_ms
            host.checker.may_log_time_be_ahead = self.is_accepted
        self._targets.after(duration_s, self.end)

    def end(self) -> None:
        """Correct the clocks, if they are ahead."""
        if self._runs_before:
            self._targets.scheduler.trace_line("-- all clocks are corrected")
            self._was_accepted = self.is_accepted()
            self._runs_before = {}
            self._targets.count["clock_step_accepted"] += self._was_accepted
            for host in self._targets.hosts.values():
                host.wall_skew_ms = 0

    def is_accepted(self) -> bool:
        """Return whether a majority of the voters has started during the step, and so has believed it."""
        hosts = self._targets.hosts
        restarted = {node for node, run in self._runs_before.items() if hosts[node].run_number != run}
        return self._was_accepted or self._targets.membership.is_quorum(restarted)
