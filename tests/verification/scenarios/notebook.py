"""The state machine of the scenario tests."""

from __future__ import annotations

from replog.sim.code_versions import Code
from replog.sim.workload import RegisterWorkload
from replog.state_machine import Command, State, StateMachine, StateView


class Notebook(StateMachine):
    """Stores every command as a line, so that a command that ran twice appears twice.

    A scenario sets ``hand`` to make a node diverge: the node then writes that value with each line.
    """

    def __init__(self, workload: NotebookWorkload) -> None:
        self._workload = workload

    def apply(self, state: State, command: Command) -> bytes:
        if command.payload == b"!":
            state.put(b"blot", b"!")
            raise ValueError("a command that raises")
        count = int(state.get(b"count", b"0") or b"0") + 1
        state.put(b"count", b"%d" % count)
        state.put(b"line/%05d" % count, command.payload)
        if self._workload.hand:
            state.put(b"hand", self._workload.hand)
        return b"line %d" % count

    def query(self, view: StateView, request: bytes) -> bytes:
        return b" ".join(value for _, value in view.scan(request)) or b"nothing"


class StrictNotebook(Notebook):
    """A change of behaviour: it refuses the commands that start with x."""

    def apply(self, state: State, command: Command) -> bytes:
        return b"refused" if command.payload.startswith(b"x") else super().apply(state, command)


def _notebook() -> StateMachine:
    return Notebook(NotebookWorkload())


def _strict_notebook() -> StateMachine:
    return StrictNotebook(NotebookWorkload())


CODES = {
    "old": Code("old", _notebook),
    "harmless": Code("harmless", _notebook),
    "strict": Code("strict", _strict_notebook),
    "faulty": Code("old", _strict_notebook),
}
"""The code that scenarios deploy. ``faulty`` computes other results than ``old`` under the same fingerprint."""


class NotebookWorkload(RegisterWorkload):
    """A workload that gives each simulated host a ``Notebook`` as its state machine."""

    hand = b""

    def machine(self) -> StateMachine:
        return Notebook(self)
