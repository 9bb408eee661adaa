"""The simulator's built-in state machine, and the builds of it that a seed deploys."""

import itertools
import json
from collections.abc import Iterable
from random import Random
from typing import Any, Final

from replog.apply.deploys.versions import LOGGED_RESULTS
from replog.errors import SchemaChanged
from replog.state_machine import Command, Migration, State, StateMachine, StateView, TimerState

_FIELD: Final = b" #"
"""Starts the field that ``WideRegister`` adds to a register's value."""


class Register(StateMachine, version=2):
    """The built-in state machine: named registers that count their writes, so a command applied twice is visible.

    Version 2 marks its replies. Its migration takes five steps, checks their order, and sometimes raises.
    """

    long_queries = True

    def __init__(self) -> None:
        self._failures = itertools.count(1)

    def apply(self, state: TimerState, command: Command) -> bytes:
        if command.payload.startswith(b"@"):
            return self._set_timer(state, command)
        if command.payload.startswith(b"!"):
            state.put(b"spoiled", command.payload)
            marks = "!" * next(self._failures)  # resets at each restart, so error texts differ between replicas
            raise ValueError("test failure injected after writing one key" + marks)
        if command.payload.startswith(b"?"):
            return self._exit(state)
        if command.payload.startswith(b"["):
            return self._nested(state, command.payload)
        name, _, value = command.payload.partition(b"=")
        before = state.get(name, b"") or b""
        count = int(state.get(b"count/" + name, b"0") or b"0") + 1
        state.put(name, value)
        state.put(b"count/" + name, b"%d" % count)
        if not before and (name, value) not in state.scan(name):
            state.put(b"unseen", name)
        if count % 7 == 0:
            state.delete(name)
        reply = b"%s %d @%d" % (before, count, command.time_ms)
        return reply + b" v2" if command.version >= 2 else reply

    def migrate_step(self, state: State, migration: Migration) -> bytes | None:
        step = int(migration.cursor or b"0")
        if state.get(b"migrated", b"0") != b"%d" % step:
            state.put(b"misstep", migration.cursor)
        state.put(b"migrated", b"%d" % (step + 1))
        if migration.slot % 7 == 0:
            state.put(b"spoiled", b"by a migration step")
            raise ValueError("test failure injected into migrate_step.")
        return b"%d" % (step + 1) if step < 4 else None

    def _set_timer(self, state: TimerState, command: Command) -> bytes:
        """Run the test command ``@NAME/DELAY_MS/PAYLOAD``: schedule a timer, or cancel it if the delay is empty.

        If the name is ``failing``, the command then raises, to test that its timer change is discarded.
        """
        name, delay_ms, payload = command.payload[1:].split(b"/", 2)
        if not delay_ms:
            state.cancel(name)
        else:
            state.schedule(name, command.time_ms + int(delay_ms), payload)
        if name == b"failing":
            raise ValueError("test failure injected after setting a timer.")
        return b"timer set"

    def _exit(self, state: State) -> bytes:
        state.put(b"spoiled", b"by one that exits")
        raise SystemExit(7)

    def _nested(self, state: State, payload: bytes) -> bytes:
        """Parse JSON nested close to the recursion limit. All replicas must agree on whether it overflows the stack."""
        try:
            depth = int(payload[1:].partition(b"/")[0])
            json.loads("[" * depth + "]" * depth)
        except RecursionError:
            state.put(b"deepest/refused", payload[-8:])
            return b"too deep"
        state.put(b"deepest/parsed", payload[-8:])
        return b"parsed"

    def query(self, view: StateView, request: bytes) -> bytes:
        """Return the registers whose names have a given prefix.

        To test failing reads, the query ``!name`` raises an exception and ``?name`` exits if that register is empty.
        """
        if request[:1] in (b"!", b"?") and view.get(request[1:]) is None:
            raise KeyError(request) if request.startswith(b"!") else SystemExit(7)
        rows = list(view.scan(request.lstrip(b"!?")))
        if any(view.get(key) != value for key, value in rows):
            return b"a scan and a lookup of one query disagree"
        return b";".join(b"%s=%s" % pair for pair in rows)

    def violations(self, view: StateView) -> Iterable[str]:
        if view.get(b"spoiled") is not None:
            yield "a command that raised left a write behind"
        if view.get(b"misstep") is not None:
            yield "a migration step was skipped or ran twice"
        if view.get(b"unseen") is not None:
            yield "a scan did not show what its command had just written"


class SharedRegister(Register, version=2):
    """The registers as a deterministic machine, which every replica runs as it does the shop (L1)."""

    _replog_is_deterministic = True
    long_queries = True

    def check_state(self, view: StateView, description: bytes | None) -> bytes | None:
        if description == b"wide" and any(_FIELD in value for _, value in view.scan(b"r")):
            raise SchemaChanged("a register has a field that this code would erase")
        return b"narrow"


class VaryingRegister(SharedRegister, version=2):
    """Registers whose replies and writes differ in every run of a command, as if it had called ``uuid4``."""

    long_queries = True

    def __init__(self, random: Random) -> None:
        super().__init__()
        self._random = random

    def apply(self, state: Any, command: Command) -> bytes:
        reply = super().apply(state, command)
        if state.versions.cluster < LOGGED_RESULTS:  # every replica runs such a slot
            return reply
        token = b"%04x" % self._random.getrandbits(16)
        if self._random.random() < 0.5:
            state.put(b"count/token", token)
        return reply + b" " + token


class WideRegister(VaryingRegister, version=2):
    """A later build, which adds a field to the first register. The earlier ones would erase it (D1)."""

    long_queries = True

    def apply(self, state: Any, command: Command) -> bytes:
        reply = super().apply(state, command)
        if state.versions.cluster >= LOGGED_RESULTS and command.payload.startswith(b"r0=") and state.get(b"r0"):
            state.put(b"r0", state.get(b"r0") + _FIELD + b"%d" % command.slot)
        return reply

    def check_state(self, view: StateView, description: bytes | None) -> bytes | None:
        return b"wide"
