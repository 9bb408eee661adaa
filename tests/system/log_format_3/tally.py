"""A state machine that both releases can run. Its rows record the order and log position of every command."""

from replog import Command, State, StateMachine, StateView


class Tally(StateMachine):
    """Appends a row for each command. ``fail`` raises after it has written."""

    def apply(self, state: State, command: Command) -> bytes:
        count = int(state.get(b"count", b"0")) + 1
        state.put(b"count", b"%d" % count)
        place = (command.slot, command.offset, command.session, command.time_ms)
        state.put(b"row/%06d" % count, b"%b %d %d %d %d" % (command.payload, *place))
        if command.payload == b"fail":
            raise ValueError("asked to fail")
        if command.payload == b"empty key":  # the first release allowed this read
            state.put(b"empty", state.get(b"", b"absent"))
        return b"%d" % count

    def query(self, view: StateView, request: bytes) -> bytes:
        return b",".join(value.split(b" ")[0] for _, value in view.scan(b"row/"))
