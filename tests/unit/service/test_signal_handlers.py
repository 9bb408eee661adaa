"""An exception from a signal handler reaches the caller, wherever it interrupts the codecs of a call."""

from __future__ import annotations

import inspect
import signal
from dataclasses import dataclass
from functools import partial
from typing import Annotated

import msgspec
import pydantic
import pytest

import replog
from replog.service.calls.method_lookup import method_of
from replog.service.values.value_codecs import pack
from replog.testing import Sandbox

script: list[str] = []
"""What the next runs of a constructor or validator do."""


def act(value=None):
    match script.pop(0) if script else "":
        case "signal":
            signal.raise_signal(signal.SIGUSR1)
        case "handler":  # a command may run in another thread, which a real signal would not interrupt
            signal.getsignal(signal.SIGUSR1)(signal.SIGUSR1, inspect.currentframe())
        case "refuse":
            raise ValueError("refused")
    return value


@dataclass(frozen=True)
class Row:
    text: str

    def __post_init__(self):
        act()


class Packed(msgspec.Struct):
    text: str

    def __post_init__(self):
        act()


class App(replog.Service):
    stored = replog.Table[int, Row]()

    @replog.command
    def keep(self) -> str:
        return self.stored[1].text if 1 in self.stored else self.stored.setdefault(1, Row("x")).text

    @replog.query
    def rows(self) -> list[Row]:
        return []

    @replog.query
    def structs(self) -> list[Packed]:
        return []

    @replog.command
    def put(self, text: Annotated[str, pydantic.AfterValidator(act)]) -> None:
        pass


class TimeLimit(Exception):
    pass


def handlers(error):
    def plain(number, frame):
        raise error

    def variadic(*_):
        signal.signal(signal.SIGUSR1, signal.SIG_IGN)
        raise error

    def deleting(number, frame):
        del number, frame
        raise error

    return plain, variadic, deleting, partial(lambda _, number, frame: plain(0, None), "bound")


@pytest.fixture(autouse=True)
def restored():
    before = signal.getsignal(signal.SIGUSR1)
    yield
    signal.signal(signal.SIGUSR1, before)
    script.clear()


def decode(method, count):
    return method_of(method).decode_reply(pack((0, [{"text": "x" * 50}] * count)))


def assert_interrupts(error, steps, work):
    for handler in handlers(error):
        error.__traceback__, script[:] = None, steps
        signal.signal(signal.SIGUSR1, handler)
        with pytest.raises(type(error)) as raised:
            work()
        assert raised.value is error


@pytest.mark.parametrize("cls", [TimeLimit, TimeoutError, ValueError])
@pytest.mark.parametrize("method", [App.rows, App.structs])
@pytest.mark.parametrize("count", [2, 200])
@pytest.mark.parametrize("steps", [["signal"], ["refuse", "signal"]])
def test_decoding_a_reply(cls, method, count, steps):
    assert_interrupts(cls(), steps, partial(decode, method, count))


def test_validating_an_argument():
    assert_interrupts(TimeLimit(), ["signal"], partial(Sandbox(App()).call, App.put, "x"))


def test_a_refused_row_is_still_restored_during_the_cleanup_after_a_time_limit():
    signal.signal(signal.SIGUSR1, handlers(TimeLimit())[0])
    try:
        signal.raise_signal(signal.SIGUSR1)
    except TimeLimit:
        script[:] = ["refuse"] * 3
        rows = decode(App.rows, 200)
    assert [row.text for row in rows] == ["x" * 50] * 200


def test_a_command_restores_the_row_as_on_a_replica_that_got_no_signal():
    sandbox = Sandbox(App())
    sandbox.call(App.keep)
    signal.signal(signal.SIGUSR1, handlers(TimeLimit())[0])
    script[:] = ["handler"] * 2
    assert (sandbox.call(App.keep), script) == ("x", [])
