"""What the simulated clients do: a state machine, and a source of commands and queries for it.

Pluggable: ``replog sim --state-machine module:Class`` runs any state machine. Its module may offer
``sim_workload()``, which returns a ``Workload``; otherwise random bytes are its commands, which every state machine
has to survive.

The workload that comes with a user's state machine, with the mistakes in it told as such.

The checkers know a command by its bytes, and take a cluster that answers nobody for a hanging one: what a workload does
wrong would look like a fault of the cluster, or like nothing at all.
"""

from __future__ import annotations

import importlib
import json
import random as random_module
from collections.abc import Callable, Iterable
from typing import Final, Protocol

import msgspec

from replog.apply.fixed_stack import FRAMES
from replog.apply.loader import load_state_machine, users_own
from replog.errors import ConfigError
from replog.state_machine import Command, State, StateMachine, StateView


class Workload(Protocol):
    """A state machine and what its clients ask of it."""

    name: str

    def machine(self) -> StateMachine:
        """A fresh machine; one is made for every replica and restart."""

    def command(self, random: random_module.Random, client: int, number: int) -> bytes:
        """The ``number``-th command of ``client``; no two commands of a run are equal."""

    def query(self, random: random_module.Random, client: int) -> bytes:
        """Some read."""


class Register(StateMachine):
    """Named registers that remember everything ever written to them: a command run twice shows."""

    def __init__(self) -> None:
        self._failures = 0

    def apply(self, state: State, command: Command) -> bytes:
        if command.payload.startswith(b"!"):
            state.put(b"spoiled", command.payload)
            self._failures += 1  # begins anew with each process, so the texts differ between replicas
            raise ValueError("a command that raises leaves nothing behind" + "!" * self._failures)
        if command.payload.startswith(b"?"):
            return self._exit(state)
        if command.payload.startswith(b"["):
            return self._nested(state, command.payload)
        name, _, value = command.payload.partition(b"=")
        before = state.get(name, b"") or b""
        count = int(state.get(b"count/" + name, b"0") or b"0") + 1
        state.put(name, value)
        state.put(b"count/" + name, b"%d" % count)
        if not before and (name, value) not in state.scan(name):
            state.put(b"unseen", name)
        if count % 7 == 0:
            state.delete(name)
        return b"%s %d @%d" % (before, count, command.time_ms)

    def _exit(self, state: State) -> bytes:
        state.put(b"spoiled", b"by one that exits")
        raise SystemExit(7)

    def _nested(self, state: State, payload: bytes) -> bytes:
        """JSON about as deep as a stack allows: whether it is too deep must be the same everywhere, also if caught."""
        try:
            depth = int(payload[1:].partition(b"/")[0])
            json.loads("[" * depth + "]" * depth)
        except RecursionError:
            state.put(b"deepest/refused", payload[-8:])
            return b"too deep"
        state.put(b"deepest/parsed", payload[-8:])
        return b"parsed"

    def query(self, view: StateView, request: bytes) -> bytes:
        """``!name`` raises where that register is empty, and ``?name`` exits there."""
        if request[:1] in (b"!", b"?") and view.get(request[1:]) is None:
            raise KeyError(request) if request.startswith(b"!") else SystemExit(7)
        return b";".join(b"%s=%s" % pair for pair in view.scan(request.lstrip(b"!?")))

    def violations(self, view: StateView) -> Iterable[str]:
        if view.get(b"spoiled") is not None:
            yield "a command that raised left a write behind"
        if view.get(b"unseen") is not None:
            yield "a scan did not show what its command had just written"


class RegisterWorkload:
    """The default: a few registers and unique values; some commands and queries raise, exit or use up their stack."""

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
        return b"r%d=%d.%d" % (random.randrange(5), client, number)

    def query(self, random: random_module.Random, client: int) -> bytes:
        kind = random.random()
        if kind >= 0.7:
            return b"count/"
        return b"%sr%d" % (b"!" if kind < 0.15 else b"?" if kind < 0.2 else b"", random.randrange(5))


UNSTEADY: Final = (
    "does apply use a clock, the calendar, random numbers, its process, or what it has kept from other commands?"
)


class Findings(msgspec.Struct):
    """What a state machine did that is no fault of a cluster's, and that whoever wrote it should hear of."""

    failure: str = ""
    """Of the first command that failed."""
    queries_failed: int = 0
    query_failure: str = ""
    """Of the first query that did."""


def joined(all_found: Iterable[Findings]) -> Findings:
    """The first failures, and all counts together."""
    together = Findings()
    for found in all_found:
        together.failure = together.failure or found.failure
        together.queries_failed += found.queries_failed
        together.query_failure = together.query_failure or found.query_failure
    return together


class Unsteady(StateMachine):
    """A machine in a process that has no memory for a moment now and then, which must not show in what it answers.

    The simulator runs every machine behind one call more, here and wherever it replays a log: so that all of them have
    the same stack below them.

    Parameters
    ----------
    rate: of commands that meet such a moment; the next try never does.
    findings: is told what the machine does.
    """

    def __init__(
        self, machine: StateMachine, random: random_module.Random, rate: float, findings: Findings | None = None
    ) -> None:
        self._findings = findings or Findings()
        self.misuse = ""
        """What ``apply`` returned that is no reply."""
        self._machine = machine
        self._random = random
        self._rate = rate
        self._is_again = False
        self.moments = 0

    def apply(self, state: State, command: Command) -> bytes:
        if self._rate and not self._is_again and self._random.random() < self._rate:
            self._is_again = True
            self.moments += 1
            state.put(b"spoiled", b"before the memory was gone")
            raise MemoryError("a moment without memory")
        self._is_again = False
        try:
            reply = self._machine.apply(state, command)
        except Exception as error:
            self._findings.failure = self._findings.failure or f"{type(error).__name__}: {error}"
            raise
        if type(reply) is not bytes:
            self.misuse = f"returns a {type(reply).__name__}, not bytes"
        return reply

    def query(self, view: StateView, request: bytes) -> bytes:
        try:
            return self._machine.query(view, request)
        except Exception as error:
            self._findings.queries_failed += 1
            self._findings.query_failure = self._findings.query_failure or f"{type(error).__name__}: {error}"
            raise

    def violations(self, view: StateView) -> Iterable[str]:
        return self._machine.violations(view)


class BytesWorkload:
    """Random bytes for a state machine that is not known: every command must have a defined outcome."""

    def __init__(self, name: str, machine: Callable[[], StateMachine]) -> None:
        self.name = name
        self.machine = machine

    def command(self, random: random_module.Random, client: int, number: int) -> bytes:
        return b"%d.%d/" % (client, number) + random.randbytes(random.randrange(24))

    def query(self, random: random_module.Random, client: int) -> bytes:
        return random.randbytes(random.randrange(8))


COMMAND_BYTES_MAX: Final = 2**20 - 1024
"""What fits into what a simulated client sends at once."""


class UsersWorkload:
    """Satisfies ``Workload``.

    Parameters
    ----------
    given: what ``sim_workload()`` of the module ``where`` returned; one for each life.
    machine: the class that was asked for.
    """

    def __init__(self, given: Workload, machine: type[StateMachine], where: str) -> None:
        self.name = str(getattr(given, "name", where))
        self._given = given
        self._machine = machine
        self._where = f"sim_workload() of {where}"
        self._made: set[bytes] = set()
        self.machine()

    def machine(self) -> StateMachine:
        """See ``Workload``. Raises ``ConfigError`` if another class than the one that was asked for would be tested."""
        made = users_own(f"machine() of what {self._where} returns fails", self._given.machine)
        if not isinstance(made, self._machine):
            what = f"the class {made.__name__} itself" if isinstance(made, type) else f"a {type(made).__name__}"
            raise ConfigError(
                f"machine() of what {self._where} returns gives {what}, and {self._machine.__name__} is asked for: let "
                "it make one of those, or name the other class."
            )
        return made

    def command(self, random: random_module.Random, client: int, number: int) -> bytes:
        """See ``Workload``. Raises ``ConfigError`` for what is no command, or was one before."""
        made = self._given.command(random, client, number)
        if type(made) is not bytes:
            raise ConfigError(f"command() of what {self._where} returns gives a {type(made).__name__}, not bytes.")
        if len(made) > COMMAND_BYTES_MAX:
            raise ConfigError(
                f"command() of what {self._where} returns makes one of {len(made):,} bytes; simulated commands have at "
                f"most {COMMAND_BYTES_MAX:,}."
            )
        if made in self._made:
            raise ConfigError(
                f"command() of what {self._where} returns makes {made!r:.100} twice. No two commands of a life may be "
                "equal, or one that ran twice could not be told: put client and number into each."
            )
        self._made.add(made)
        return made

    def query(self, random: random_module.Random, client: int) -> bytes:
        """See ``Workload``. Raises ``ConfigError`` for what is no query."""
        made = self._given.query(random, client)
        if type(made) is not bytes:
            raise ConfigError(f"query() of what {self._where} returns gives a {type(made).__name__}, not bytes.")
        return made


def load_workload(state_machine: str | None) -> Workload:
    """The workload for ``module:Class``, or the default one for None.

    Raises
    ------
    ConfigError: the name is not of that form, or there is no state machine of that name.
    """
    if state_machine is None:
        return RegisterWorkload()
    machine = type(load_state_machine(state_machine))
    module = importlib.import_module(state_machine.partition(":")[0])
    if hasattr(module, "sim_workload"):
        given = users_own(f"sim_workload() of {module.__name__} fails", module.sim_workload)
        return UsersWorkload(given, machine, module.__name__)
    return BytesWorkload(state_machine, machine)
