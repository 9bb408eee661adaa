"""The interface through which simulated I/O and instrumentation use the simulated process that they run in.

``Host`` implements it. Starting, stopping, pausing and scheduling the driver are left out: only ``Host`` and the fault
injector control those.
"""

from collections import Counter
from collections.abc import Callable
from typing import Any, Protocol

from replog.node.driver.driver import Driver
from replog.node.interface.events import Event
from replog.paxos.ballot import NodeId
from replog.storage.state.memory_store import MemoryStateStore
from tests.simulator.checkers.protocol import ProtocolChecker
from tests.simulator.checkers.violations import Violation
from tests.simulator.disk import SimDisk
from tests.simulator.scheduler import Scheduler

from .options import DiskFaultParameters, HostOptions
from .version_selection import VersionSelection


class HostContext(Protocol):
    """The state and services that all parts of one simulated process share."""

    node: NodeId
    run_number: int
    """How many times the process has been started."""
    is_up: bool
    is_paused: bool
    options: HostOptions
    release: VersionSelection
    scheduler: Scheduler
    checker: ProtocolChecker
    disk: SimDisk
    store: MemoryStateStore
    driver: Driver
    count: Counter[str]
    """The faults that occurred in this process, by kind."""
    install_crash_rate: float
    """The current probability of a crash between installing a snapshot and compacting the log up to it."""
    spent_s: float
    """The simulated time that the current driver turn has used."""
    checks_invariants: bool
    elections: int
    commands_applied: int
    commands_failed: int
    violation: Violation | None
    """A violation to raise after the current turn, because the driver would catch it if it were raised earlier."""

    @property
    def faults(self) -> DiskFaultParameters:
        """The disk faults currently in effect."""

    def put(self, event: Event) -> None:
        """Queue an event for the node's driver and schedule a driver iteration to handle it."""

    def later(self, delay_s: float, act: Callable[..., None], *arguments: Any) -> None:
        """Call ``act`` after ``delay_s`` seconds, unless the process has stopped or restarted by then."""

    def after_work(self, act: Callable[..., None], *arguments: Any) -> None:
        """Call ``act`` once the work that the current turn has done so far has taken its time."""

    def crash(self, reason: str) -> bool:
        """Kill the process, and return whether it was running."""

    def aimed_crash(self, where: str) -> None:
        """Kill the process at the crash point ``where``, and count the fault."""

    def trace_line(self, words: Callable[[], str]) -> None:
        """Add a line to the trace. ``words`` is called only if tracing is on."""
