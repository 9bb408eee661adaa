"""A call in a shrunk example is Python source that sends the same arguments."""

import enum
import math
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID

import attrs
import pytest

import replog
from replog.service.calls.method_lookup import method_of
from replog.sim.example import StepWriter
from replog.sim.steps import Call, Setup, StepSandbox


class Colour(enum.Enum):
    RED = 1


class Access(enum.Flag):
    READ = 1
    WRITE = 2


@attrs.frozen
class Item:
    colour: Colour
    _due: date = attrs.field(repr=False)


class Calls(replog.Service):
    @replog.command
    def nested(self, items: dict[Colour, tuple[Item, ...]], access: Access) -> None: ...

    @replog.command
    def anything(self, value: Any) -> None: ...

    @replog.command
    def kinds(self, first: int, /, second: int = 2, *rest: int, last: int = 0, **more: int) -> None: ...


@pytest.mark.parametrize(
    ("method", "args", "kwargs"),
    [
        (Calls.nested, ({Colour.RED: (Item(Colour.RED, date(2025, 1, 2)),)}, Access.READ | Access.WRITE), {}),
        (Calls.nested, ({}, Access(0)), {}),
        (Calls.anything, ([datetime(2025, 1, 2, tzinfo=UTC), time(9), timedelta(-1), Decimal(1), UUID(int=1)],), {}),
        (Calls.anything, ((math.inf, math.nan, set(), {date(2025, 1, 2)}, frozenset({1}), (), "datetime.x"),), {}),
        (Calls.kinds, (1,), {}),
        (Calls.kinds, (1, 3, 4, 5), {"last": 6, "a/b": 7, "class": 8}),
    ],
)
def test_the_source_of_a_call_encodes_to_the_same_request(method: Any, args: Any, kwargs: Any) -> None:
    class Recorder:
        def call(self, called: Any, /, *args: Any, **kwargs: Any) -> bytes:
            return method_of(called).encode_timer(args, kwargs)

    setup = Setup([Calls], datetime.now(UTC))
    source = StepWriter(setup, StepSandbox(setup, 1)).source(Call(method_of(method).encode_call(args, kwargs)), set())
    assert eval(source, {**globals(), "sandbox": Recorder()}) == Recorder().call(method, *args, **kwargs)
