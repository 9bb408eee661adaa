"""The closed loop's figures, for callers whose timing is known."""

from __future__ import annotations

import itertools
from functools import partial

import pytest
import trio

from replog import Unavailable
from replog.cli.bench.closed_loop import ClosedLoop


async def test_runs_add_up_and_include_the_calls_in_flight(autojump_clock: trio.abc.Clock) -> None:
    async def call() -> tuple[int, str]:
        await trio.sleep(1)
        return round(trio.current_time()), ""

    loop = ClosedLoop([call] * 4)
    for _ in range(2):
        await loop.run(partial(trio.sleep, 2.5))
        await trio.sleep(100)
    expected = {"successes": 24, "seconds": 6, "rate_per_s": 4, "commands_per_slot": 4, "longest_pause_ms": 1000}
    assert {name: loop.summary()[name] for name in expected} == expected


async def test_rejections_do_not_improve_the_figures(autojump_clock: trio.abc.Clock) -> None:
    replies = iter([(0.001, "SoldOut")] * 1000 + [(0.1, "")] * 90 + [(1.0, "")] * 10)

    async def call() -> tuple[int, str]:
        seconds, rejection = next(replies)
        await trio.sleep(seconds)
        return 0, rejection

    await (loop := ClosedLoop([call])).run(partial(trio.sleep, 19.5))
    found = loop.summary()
    assert (found["rate_per_s"], found["rejections_by_name"], found["commands_per_slot"]) == (
        5,
        {"SoldOut": 1000},
        None,
    )
    assert (found["p50_ms"], found["p99_ms"]) == pytest.approx((100, 1000), rel=0.032)


async def test_a_run_ends_although_every_call_fails_at_once(autojump_clock: trio.abc.Clock) -> None:
    calls = itertools.count()

    async def call() -> tuple[int, str]:
        raise Unavailable(str(next(calls)))

    await (loop := ClosedLoop([call] * 2)).run(partial(trio.sleep, 1))
    found = loop.summary()
    assert (found["errors_by_name"], found["rate_per_s"], found["p50_ms"]) == ({"Unavailable": next(calls)}, 0, None)
    assert loop.longest_pause_s == loop.seconds
    assert str(loop.first_errors["Unavailable"]) == "0"
