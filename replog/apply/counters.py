"""What an applier has done since it was created, for monitoring. No result depends on anything here."""

from typing import NamedTuple

from replog.paxos.ballot import Slot

from .batch_runner import BatchRunner
from .deltas.delta import Counts
from .deltas.storer import DeltaStorer
from .execution.command_loop import CommandLoop
from .execution.method_counters import CountsByKind


class LeaderFindings(NamedTuple):
    """What only the node that runs a batch learns of it, because the delta does not say. It counts once it is chosen.

    Attributes:
        abort_entries: How many ``AbortActivation`` entries have run, with or without an effect.
        inserts: How many rows and timers were added to the running migration.
        misuse: The first invalid call of the state API, or "".
    """

    abort_entries: int
    inserts: int
    submissions_malformed: int
    timer_late_ms: int
    misuse: str


class ApplyCounters:
    """Adds what the batches that ran here have done to what the stored deltas had done on their leaders."""

    def __init__(self, loop: CommandLoop, runner: BatchRunner, storer: DeltaStorer) -> None:
        self._loop = loop
        self._runner = runner
        self._storer = storer
        self.abort_entries = self.inserts = 0
        """The sums of the ``LeaderFindings``."""
        self.misuse = ""
        self.slots_malformed = 0
        self.slots_void = 0
        self.apply_yields = 0
        """How many time slices have ended inside a slot. It shows progress while the applied position stands still."""

    def add(self, findings: LeaderFindings) -> None:
        """Count a chosen batch that has run on this node."""
        self.abort_entries += findings.abort_entries
        self.inserts += findings.inserts
        self.misuse = self.misuse or findings.misuse
        self._runner.submissions_malformed += findings.submissions_malformed
        self._runner.timer_runner.late_ms = findings.timer_late_ms

    @property
    def commands_applied(self) -> int:
        return self._loop.commands_applied + self._storer.counts.commands_applied

    @property
    def commands_failed(self) -> int:
        return self._loop.commands_failed + self._storer.counts.commands_failed

    @property
    def timers_fired(self) -> int:
        return self._runner.timer_runner.fired + self._storer.counts.timers_fired

    @property
    def timer_late_ms(self) -> int:
        """How far log time had passed the time of the last timer that fired here."""
        return self._runner.timer_runner.late_ms

    def counts(self) -> dict[str, int]:
        """Return all counters by name."""
        batches = zip(Counts._fields, self._runner.counts(), self._storer.counts, strict=True)
        return {name: run + stored for name, run, stored in batches} | {
            "apply_yields": self.apply_yields,
            "slots_malformed": self.slots_malformed,
            "slots_void": self.slots_void,
            "submissions_malformed": self._runner.submissions_malformed,
        }

    def take_method_counts(self) -> CountsByKind:
        """Return the counts of each method of a typed service since the last call."""
        return self._loop.methods.take()

    def slowest_methods(self, slot: Slot) -> list[str]:
        """Return the methods that took most of a recent slot's time, slowest first."""
        return self._loop.methods.slowest_in(slot)
