"""A state machine other than the shop, for testing clients against the wrong cluster."""

from replog.state_machine import Command, State, StateMachine, StateView


class Echo(StateMachine):
    """A state machine that replies with its input."""

    def apply(self, state: State, command: Command) -> bytes:
        return command.payload

    def query(self, view: StateView, request: bytes) -> bytes:
        return request
