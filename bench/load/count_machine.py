"""The soak test's state machine: one counter per caller, which reveals lost and duplicated commands."""

import struct

from replog.state_machine import Command, State, StateMachine, StateView

_NUMBER = struct.Struct(">Q")
_EMPTY = bytes(_NUMBER.size)


def encode_add(caller: int, padding: bytes) -> bytes:
    """Encode a command that increments a caller's counter and stores ``padding`` with it."""
    return _NUMBER.pack(caller) + padding


def key_of(caller: int) -> bytes:
    """Return the state key of a caller's counter."""
    return _NUMBER.pack(caller)


def read_count(answer: bytes) -> int:
    """Decode the counter value from a command's reply or a query result."""
    number: int = _NUMBER.unpack(answer)[0]
    return number


class CountMachine(StateMachine):
    """Stores one counter per caller. A command increments a counter and returns it; a query reads a counter by key."""

    def apply(self, state: State, command: Command) -> bytes:
        key = command.payload[: _NUMBER.size]
        padding = command.payload[_NUMBER.size :]
        count = _NUMBER.pack(read_count((state.get(key) or _EMPTY)[: _NUMBER.size]) + 1)
        state.put(key, count + padding)
        return count

    def query(self, view: StateView, request: bytes) -> bytes:
        return (view.get(request) or _EMPTY)[: _NUMBER.size]
