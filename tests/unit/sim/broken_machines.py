"""State machines with defects that the simulator must detect. Tests select them with ``module:Class``."""

import random
import signal

from replog.state_machine import Command, State, StateMachine, StateView

_GENERATOR = random.Random()


class StoresRandom(StateMachine):
    """Each replica stores its own random number. The generator exists before the command, so only digests show it."""

    _replog_is_deterministic = True

    def apply(self, state: State, command: Command) -> bytes:
        state.put(b"eyes", b"%d" % _GENERATOR.randrange(1 << 30))
        return b""

    def query(self, view: StateView, request: bytes) -> bytes:
        return view.get(b"eyes", b"") or b""


class Counter(StateMachine):
    """A correct counter."""

    def apply(self, state: State, command: Command) -> bytes:
        total = int(state.get(b"total", b"0") or b"0") + 1
        state.put(b"total", b"%d" % total)
        return b"%d" % total

    def query(self, view: StateView, request: bytes) -> bytes:
        return view.get(b"total", b"0") or b""


class CachesTotal(Counter):
    """Caches its total in memory, so it misses a snapshot install that replaces its state."""

    _replog_is_deterministic = True
    total = -1

    def apply(self, state: State, command: Command) -> bytes:
        if self.total < 0:
            self.total = int(state.get(b"total", b"0") or b"0")
        self.total += 1
        state.put(b"total", b"%d" % self.total)
        return b"%d" % self.total


class SetOrder(StateMachine):
    """Iterates over a set of strings, whose order differs between processes."""

    _replog_is_deterministic = True

    def apply(self, state: State, command: Command) -> bytes:
        words = {f"{command.payload.hex()}/{number}" for number in range(6)}
        state.put(b"first", next(iter(words)).encode())
        return b""

    def query(self, view: StateView, request: bytes) -> bytes:
        return view.get(b"first", b"")


class StoresStr(StateMachine):
    """Stores a ``str``, which every state store rejects."""

    def apply(self, state: State, command: Command) -> bytes:
        state.put(b"k", "1")  # type: ignore[arg-type]
        return b""

    def query(self, view: StateView, request: bytes) -> bytes:
        return b""


class Exits(StateMachine):
    """Raises ``SystemExit`` instead of handling requests."""

    def apply(self, state: State, command: Command) -> bytes:
        raise SystemExit(7)

    def query(self, view: StateView, request: bytes) -> bytes:
        return b""


class RaisesInterrupt(Counter):
    """Simulates Ctrl-C during its first command."""

    is_struck = False

    def apply(self, state: State, command: Command) -> bytes:
        if not RaisesInterrupt.is_struck:
            RaisesInterrupt.is_struck = True
            signal.raise_signal(signal.SIGINT)
        return super().apply(state, command)
