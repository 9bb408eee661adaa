"""State machines for the node tests."""

from replog.state_machine import Command, State, StateMachine, StateView


class Ledger(StateMachine):
    """A state machine that counts how often each payload was applied.

    The command ``!...`` raises, and ``?N`` replies with N bytes. The same holds for queries. The query ``total``
    returns the number of applied commands, and any other query returns the count of that payload.
    """

    def apply(self, state: State, command: Command) -> bytes:
        payload = command.payload
        state.put(b"total", b"%d" % (int(state.get(b"total", b"0")) + 1))
        if payload.startswith(b"!"):
            raise ValueError(payload.decode())
        if payload.startswith(b"?"):
            return b"x" * int(payload[1:])
        key = b"n/" + payload[:64]
        count = int(state.get(key, b"0")) + 1
        state.put(key, b"%d" % count)
        return b"%d" % count

    def query(self, view: StateView, request: bytes) -> bytes:
        if request.startswith(b"!"):
            raise ValueError(request.decode())
        if request.startswith(b"?"):
            return b"x" * int(request[1:])
        return view.get(request if request == b"total" else b"n/" + request[:64], b"0")


class OlderLedger(Ledger):
    """An older version of the ledger that supports fewer commands."""

    def apply(self, state: State, command: Command) -> bytes:
        if command.payload == b"a":
            raise ValueError("no such command")
        return super().apply(state, command)


class DeterministicLedger(Ledger):
    """A ledger that every node runs, as it does the shop."""

    _replog_is_deterministic = True


class AllDivergeLedger(Ledger):
    """A nondeterministic machine: each replica replies with its own name, so no two states agree."""

    _replog_is_deterministic = True  # wrongly, as if the shop had a bug

    def __init__(self, number: int) -> None:
        self._name = b" n%d" % number

    def apply(self, state: State, command: Command) -> bytes:
        return super().apply(state, command) + self._name


class OneDivergesLedger(Ledger):
    """A nondeterministic machine in which one replica replies differently from the others."""

    _replog_is_deterministic = True  # wrongly, as if the shop had a bug

    def __init__(self, *, is_different: bool) -> None:
        self._is_different = is_different

    def apply(self, state: State, command: Command) -> bytes:
        reply = super().apply(state, command)
        return reply + b"!" if self._is_different and command.payload == b"odd" else reply
