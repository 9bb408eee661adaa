"""The base of the state machines that observe or disturb another one, in the sandbox and the simulator."""

import inspect
from collections.abc import Iterable

from replog.state_machine import Command, Migration, State, StateMachine, StateView, version_range

from .execution.state_access import StagedState
from .machine_hooks import HookedMachine, MachineHooks, hooks_of


class MachineWrapper(HookedMachine):
    """Passes every call to ``machine``. A subclass overrides the calls that it observes."""

    def __init__(self, machine: StateMachine) -> None:
        self.machine = machine
        self._replog_versions = version_range(machine)
        self._replog_decimal = machine._replog_decimal

    def apply(self, state: StagedState, command: Command) -> bytes:
        return self.machine.apply(state, command)

    def query(self, view: StateView, request: bytes) -> bytes:
        return self.machine.query(view, request)

    def migrate_step(self, state: State, migration: Migration) -> bytes | None:
        return self.machine.migrate_step(state, migration)

    def check_state(self, view: StateView, description: bytes | None) -> bytes | None:
        return self.machine.check_state(view, description)

    def violations(self, view: StateView) -> Iterable[str]:
        return self.machine.violations(view)

    def _replog_hooks(self) -> MachineHooks:
        return hooks_of(self.machine)


def application_machines(machine: StateMachine) -> list[StateMachine]:
    """Return a state machine and those that it wraps in its attributes, outermost first, without replog's wrappers."""
    machines = [machine]
    for outer in machines:
        for _, value in inspect.getmembers_static(outer):
            if issubclass(type(value), StateMachine) and not any(value is one for one in machines):
                machines.append(value)
    return [one for one in machines if issubclass(type(one), StateMachine) and not isinstance(one, MachineWrapper)]
