"""A signal that arrives inside ``apply`` reaches the program, in code that runs commands without a node."""

import signal
import sys
from collections.abc import Iterator
from contextlib import suppress
from datetime import timedelta
from typing import Any

import pytest

import replog
from bench.load.put_machine import PutMachine
from bench.micro import codec
from replog.apply.execution import fixed_stack
from replog.testing import Sandbox


class Signalled(replog.StateMachine):
    def apply(self, state: Any, command: replog.Command) -> bytes:
        state.put(b"last", command.payload)
        match command.payload:
            case b"raise":
                raise KeyboardInterrupt
            case b"catch":
                with suppress(KeyboardInterrupt):
                    signal.raise_signal(signal.SIGINT)
            case b"later":
                state.schedule(b"timer", command.time_ms + 1, b"SIGINT")
            case name:
                signal.raise_signal(signal.Signals[name.decode()])
        return b""

    def query(self, view: replog.StateView, request: bytes) -> bytes:
        return view.get(request) or b""


@pytest.fixture(autouse=True)
def commands_on_the_main_thread(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Let a command raise a signal at an exact point. Signal handlers never run on the apply thread."""
    monkeypatch.setattr(fixed_stack._place, "run", lambda work: work())
    before = signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    yield
    signal.signal(signal.SIGTERM, before)


@pytest.mark.parametrize(
    ("payload", "error", "stored"),
    [
        (b"SIGINT", KeyboardInterrupt, b""),
        (b"SIGTERM", SystemExit, b""),
        (b"catch", KeyboardInterrupt, b"catch"),
        (b"raise", replog.CommandFailed, b""),
    ],
)
def test_a_sandbox_raises_a_signals_exception_but_not_a_commands_own(
    payload: bytes, error: type[BaseException], stored: bytes
) -> None:
    sandbox = Sandbox(Signalled())
    with pytest.raises(error):
        sandbox.submit(payload)
    assert sandbox.query(b"last") == stored
    assert signal.getsignal(signal.SIGINT) is signal.default_int_handler


def test_ctrl_c_in_a_timer_stops_a_sandbox() -> None:
    sandbox = Sandbox(Signalled())
    sandbox.submit(b"later")
    with pytest.raises(KeyboardInterrupt):
        sandbox.advance(timedelta(seconds=1))


def test_a_handler_that_only_replaces_itself_fails_no_command() -> None:
    signal.signal(signal.SIGTERM, lambda *_: signal.signal(signal.SIGTERM, signal.SIG_IGN))
    Sandbox(Signalled()).submit(b"SIGTERM")
    assert signal.getsignal(signal.SIGTERM) is signal.SIG_IGN


def test_ctrl_c_in_a_command_stops_a_microbenchmark(monkeypatch: pytest.MonkeyPatch) -> None:
    case = next(codec.apply_cases(1))
    monkeypatch.setattr(PutMachine, "apply", lambda *_: signal.raise_signal(signal.SIGINT))
    with pytest.raises(KeyboardInterrupt):
        codec.measure(case, 0.01)
