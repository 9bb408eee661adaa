"""A key-value state machine that does the same work as the systems that replog is compared with."""

from replog.state_machine import Command, State, StateMachine, StateView


def encode_put(key: bytes, value: bytes) -> bytes:
    """Encode a put command as one byte of key length, the key and the value."""
    return bytes((len(key),)) + key + value


class PutMachine(StateMachine):
    """A key-value map. A command stores a value; a query returns a key's value, or empty bytes if the key is absent."""

    def apply(self, state: State, command: Command) -> bytes:
        payload = command.payload
        value_at = payload[0] + 1
        state.put(payload[1:value_at], payload[value_at:])
        return b""

    def query(self, view: StateView, request: bytes) -> bytes:
        return view.get(request) or b""
