"""A state machine for the timer benchmarks. A timer that fires records the time for which it was scheduled."""

from collections.abc import Iterable

import msgspec

from replog.state_machine import Command, StateMachine, StateView, TimerState

FIRED_KEY = b"fired"

_decode = msgspec.msgpack.Decoder(list[tuple[bytes, int | None]]).decode


def encode_timers(timers: Iterable[tuple[bytes, int | None]]) -> bytes:
    """Encode a command that schedules timers, given their names and times. A time of None cancels the timer."""
    return msgspec.msgpack.encode(list(timers))


class TimerMachine(StateMachine):
    """Schedules and cancels timers. Each timer writes its ``at_ms`` to ``FIRED_KEY``."""

    def apply(self, state: TimerState, command: Command) -> bytes:
        if command.is_timer:
            state.put(FIRED_KEY, command.payload)
            return b""
        for name, at_ms in _decode(command.payload):
            if at_ms is None:
                state.cancel(name)
            else:
                state.schedule(name, at_ms, b"%d" % at_ms)
        return b""

    def query(self, view: StateView, request: bytes) -> bytes:
        return view.get(request) or b""
