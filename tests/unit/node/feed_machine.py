"""A state machine whose commands are JSON lists of writes and timers, for the tests of watches and timers."""

import json

from replog.state_machine import Command, StateMachine, StateView, TimerState


def script(*steps: tuple[object, ...]) -> bytes:
    """Encode a command of steps: ``(key, value)``, where None deletes, or ``(name, delay_ms, command)`` for a timer."""
    return json.dumps(steps, default=bytes.decode).encode()


class Scripted(StateMachine):
    """Runs the steps that ``script`` encoded. An empty step raises. A query returns a key's value."""

    def apply(self, state: TimerState, command: Command) -> bytes:
        for step in json.loads(command.payload):
            match step:
                case [key, None]:
                    state.delete(key.encode())
                case [key, value]:
                    state.put(key.encode(), value.encode())
                case [name, delay_ms, payload]:
                    state.schedule(name, command.time_ms + delay_ms, payload.encode())
                case _:
                    raise ValueError("an empty step")
        return b"%d" % command.time_ms

    def query(self, view: StateView, request: bytes) -> bytes:
        return view.get(request, b"")
