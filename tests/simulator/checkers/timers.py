"""An independent model of timers, which checks the timers that fire in the runs that the log has chosen.

Each timer fires once, in order of time and name, in the first batch whose log time has reached it. Only a batch that is
cut or raises the cluster version may leave a due timer. A cancelled or replaced timer never fires, and neither does one
that a failed command scheduled. A timer that fails is parked, unless it was rejected.
"""

from collections.abc import Iterable

from replog.apply.deploys.versions import PARKED_TIMERS
from replog.apply.limits import TIMERS_PER_SLOT_MAX
from replog.apply.timers.timer_table import PARKED_MS, Timer, TimerWrites
from replog.state_machine import Command

from .violations import Violation


class TimerModel:
    """The timers that should be pending or parked."""

    def __init__(self) -> None:
        self.violations: list[Violation] = []
        self._pending: dict[bytes, Timer] = {}
        self._firing: Timer | None = None
        """The timer whose command is running, or None during any other command."""
        self._time_ms = 0
        self._may_fire = 0
        """How many more timers may fire in this slot. It is 0 once a client's command has run."""
        self._may_leave = False

    def begin_batch(self, time_ms: int, *, may_leave_timers: bool = False) -> None:
        self._may_leave = may_leave_timers
        self._time_ms = max(self._time_ms, time_ms)
        self._may_fire = TIMERS_PER_SLOT_MAX

    def on_command(self, command: Command) -> None:
        """Check that a command about to run respects the timer order: due timers fire first, earliest first.

        A command of session 0 is a timer that fires.
        """
        self._firing = None
        if not command.is_timer:
            self.end_firing(command.slot)
            return
        due = self._due()
        if due is None or due.payload != command.payload:
            self._report(
                f"{command.payload!r} fires in slot {command.slot} at {command.time_ms}; {due or 'none'} is due"
            )
        else:
            self._firing = self._pending.pop(due.name)
            self._may_fire -= 1

    def on_started(self, cluster_version: int) -> None:
        """Park the timer whose command begins. Only a success or a rejection takes that back."""
        if self._firing is not None and cluster_version >= PARKED_TIMERS:
            self._pending[self._firing.name] = self._firing._replace(at_ms=PARKED_MS + self._firing.at_ms)

    def compare(self, stored: Iterable[Timer]) -> None:
        """Check that a state has exactly the model's timers."""
        if differing := set(stored) ^ set(self._pending.values()):
            self._report(f"only one of the state and the model has {min(differing)}")

    def on_succeeded(self, writes: TimerWrites) -> None:
        """Record the timers that a successful command has scheduled or cancelled. A rejected one has none."""
        if self._firing is not None:
            self._pending.pop(self._firing.name, None)
            self._firing = None
        for name, timer in writes.items():
            self._pending.pop(name, None)
            if timer is not None:
                self._pending[name] = timer

    def end_firing(self, slot: int) -> None:
        """Check that no due timer was left out. Call this when the slot ends or anything else in it runs."""
        if (due := self._due()) is not None and not self._may_leave:
            self._report(f"{due} does not fire in slot {slot} at {self._time_ms}")
        self._may_fire = 0
        self._firing = None  # a migration step that succeeds next is not that timer

    def _due(self) -> Timer | None:
        first = min(self._pending.values(), default=None) if self._may_fire else None
        return first if first is not None and first.at_ms <= self._time_ms else None

    def _report(self, sentence: str) -> None:
        self.violations.append(Violation("timers", f"{sentence:.600}"))
