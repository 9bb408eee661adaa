"""A state machine whose commands wait instead of computing, so that each node behaves as if it had its own CPU."""

import time

from replog.state_machine import Command, State

from .count_machine import CountMachine

COMMAND_S = 0.002


class WaitingMachine(CountMachine):
    """A ``CountMachine`` that needs ``COMMAND_S`` for each command."""

    def apply(self, state: State, command: Command) -> bytes:
        time.sleep(COMMAND_S)
        return super().apply(state, command)
