"""The cluster simulator's own workload, and what it adds to the workload and the state machine of an application.

The built-in machine gives another result in every run of a command. Its seeds deploy and roll back a build that adds a
field. Some start with a deterministic machine that every replica runs, at different stack depths. For the shop, one
seed in eight is also replayed in processes with other hash seeds and another date.
"""

import random as random_module
from typing import Any, Final

from replog import sim
from replog.apply.checks.detector import Detector
from replog.apply.execution.fixed_stack import FRAMES
from replog.apply.execution.state_access import StagedState
from replog.apply.machine_wrapper import MachineWrapper
from replog.errors import ConfigError
from replog.sim.report import Findings
from replog.sim.workload import UsersWorkload, Workload
from replog.state_machine import Command, Migration, StateMachine, StateView

from .registers import Register

TIMER_DELAY_MS_MAX: Final = 300
"""The longest delay of a timer in the built-in workload."""


class RegisterWorkload:
    """The default workload: unique writes to five registers. Some requests set timers, raise or overflow."""

    name = "register"

    def machine(self) -> StateMachine:
        return Register()

    def command(self, random: random_module.Random, client: int, number: int) -> bytes:
        kind = random.random()
        if kind < 0.02:
            return b"!%d.%d" % (client, number)
        if kind < 0.03:
            return b"?%d.%d" % (client, number)
        if kind < 0.04:
            return b"[%d/%d.%d" % (FRAMES - random.randrange(40), client, number)
        if kind < (0.12 if client else 0.6):  # the first client mostly sets timers
            return self._timer_command(random, b"t%d.%d" % (client, number))
        return b"r%d=%d.%d" % (random.randrange(5), client, number)

    def _timer_command(self, random: random_module.Random, unique: bytes) -> bytes:
        """Return a command that cancels or schedules a timer. The timer writes, raises or sets another timer."""
        name = random.choice((b"a", b"a", b"b", b"b", b"c", b"d", b"failing"))
        if random.random() < 0.2:
            return b"@%s//%s" % (name, unique)
        kind = random.random()
        if kind < 0.2:
            payload = self._timer_command(random, unique)
        else:
            payload = b"!" + unique if kind < 0.3 else b"r%d=%s" % (random.randrange(5), unique)
        delay_ms = random.choice((-5, 0, 20, 20, random.randrange(TIMER_DELAY_MS_MAX), TIMER_DELAY_MS_MAX))
        return b"@%s/%d/%s" % (name, delay_ms, payload)

    def query(self, random: random_module.Random, client: int) -> bytes:
        kind = random.random()
        if kind >= 0.7:
            return b"count/"
        if kind < 0.15:
            prefix = b"!"
        elif kind < 0.2:
            prefix = b"?"
        else:
            prefix = b""
        return b"%sr%d" % (prefix, random.randrange(5))


NONDETERMINISM_HINT: Final = (
    "does apply use a clock, the calendar, random numbers, its process, or what it has kept from other commands?"
)


class FlakyMemoryMachine(MachineWrapper):
    """A state machine wrapper that injects transient ``MemoryError``s, which must not affect the results.

    Args:
        rate: The probability that a command raises ``MemoryError``. The retry never does.
        findings: Collects the exceptions that the state machine raises.
    """

    def __init__(
        self, machine: StateMachine, random: random_module.Random, rate: float, findings: Findings | None = None
    ) -> None:
        self._findings = findings or Findings()
        self.misuse = ""
        """A description of the mistake if ``apply`` has returned something other than bytes, otherwise ""."""
        super().__init__(machine)
        self._random = random
        self._rate = rate
        self._is_again = False
        self.is_applying_log = False
        """Whether the commands come from the log. Otherwise they are trial runs, with which a leader checks space."""
        self._failed_at: tuple[int, int] | None = None
        """The slot and offset of the last logged command that has failed. Trial runs can come before its retry."""
        self.errors_injected = 0
        self.detector: Detector | None = None
        """Watches the next commands and migration steps for nondeterministic calls."""

    def apply(self, state: StagedState, command: Command) -> bytes:
        is_drawn = self._rate and not self._is_again and self._random.random() < self._rate
        if is_drawn and not (self.is_applying_log and self._failed_at == (command.slot, command.offset)):
            if self.is_applying_log:
                self._failed_at = (command.slot, command.offset)
            self._is_again = True
            self.errors_injected += 1
            state.put(b"spoiled", b"before the memory was gone")
            raise MemoryError("transient out-of-memory error injected by the simulator")
        self._is_again = False
        apply = self.machine.apply if self.detector is None else self.detector.watching(self.machine.apply)
        try:
            reply = apply(state, command)
        except Exception as error:
            self._findings.failure = self._findings.failure or f"{type(error).__name__}: {error}"
            raise
        if type(reply) is not bytes:
            self.misuse = f"returns a {type(reply).__name__}, not bytes"
        return reply

    def migrate_step(self, state: Any, migration: Migration) -> bytes | None:
        step = self.machine.migrate_step
        return (step if self.detector is None else self.detector.watching(step))(state, migration)

    def query(self, view: StateView, request: bytes) -> bytes:
        try:
            return self.machine.query(view, request)
        except Exception as error:
            self._findings.queries_failed += 1
            self._findings.query_failure = self._findings.query_failure or f"{type(error).__name__}: {error}"
            raise


class DistinctWorkload:
    """An application's workload whose commands must all differ, because the checkers identify them by their bytes."""

    def __init__(self, given: Workload) -> None:
        self.name = given.name
        self.machine = given.machine
        self.query = given.query
        self._given = given
        self._made: set[bytes] = set()
        self._replog_workers = getattr(type(self.machine()), "_replog_workers", None)
        """The class of the processes that run beside the usual clients. Only replog's own services have one."""

    def command(self, random: random_module.Random, client: int, number: int) -> bytes:
        """Return the next command. Raise ``ConfigError`` if it is a duplicate."""
        made = self._given.command(random, client, number)
        if made in self._made:
            raise ConfigError(
                f"command() of {self.name} returned {made!r:.100} twice. Commands must be unique so that the "
                "simulator can detect a command that is applied twice. Include client and number in each command."
            )
        self._made.add(made)
        return made


def load_workload(state_machine: str | None) -> Workload:
    """Return the workload for the state machine ``module:Class``, or the default workload for None."""
    if state_machine is None:
        return RegisterWorkload()
    workload = sim.load_workload(state_machine)
    return DistinctWorkload(workload) if isinstance(workload, UsersWorkload) else workload
