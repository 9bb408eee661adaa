"""The figures of closed and open loops, for callers whose timing is known."""

import itertools
import random
import statistics
from functools import partial

import pytest
import trio
import trio.testing

from replog import OutcomeUnknown, Overloaded, Unavailable
from replog.cli.bench.load_loop import LoadLoop


@pytest.fixture(autouse=True)
def seeded_arrivals(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("replog.cli.bench.load_loop._random", random.Random(0))


async def test_runs_add_up_and_include_the_calls_in_flight(autojump_clock: trio.abc.Clock) -> None:
    async def call() -> tuple[int, str]:
        await trio.sleep(1)
        return round(trio.current_time()), ""

    loop = LoadLoop([call] * 4)
    for _ in range(2):
        await loop.run(partial(trio.sleep, 2.5))
        await trio.sleep(100)
    expected = {"successes": 24, "seconds": 6, "rate_per_s": 4, "commands_per_slot": 4, "longest_pause_ms": 1000}
    assert {name: loop.summary()[name] for name in expected} == expected


@pytest.mark.slow
async def test_rejections_do_not_improve_the_figures(autojump_clock: trio.abc.Clock) -> None:
    replies = iter([(0.001, "SoldOut")] * 1000 + [(0.1, "")] * 90 + [(1.0, "")] * 10)

    async def call() -> tuple[int, str]:
        seconds, rejection = next(replies)
        await trio.sleep(seconds)
        return 0, rejection

    await (loop := LoadLoop([call])).run(partial(trio.sleep, 19.5))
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

    await (loop := LoadLoop([call] * 2)).run(partial(trio.sleep, 1))
    found = loop.summary()
    assert (found["errors_by_name"], found["rate_per_s"], found["p50_ms"]) == ({"Unavailable": next(calls)}, 0, None)
    assert loop.longest_pause_s == loop.seconds
    assert str(loop.first_errors["Unavailable"]) == "0"


@pytest.mark.slow
async def test_arrivals_are_random_and_do_not_wait_for_replies(autojump_clock: trio.abc.Clock) -> None:
    starts_s = []

    async def call() -> tuple[int, str]:
        starts_s.append(trio.current_time())
        await trio.sleep_until(10)
        return 0, ""

    await (loop := LoadLoop([call] * 1000, 100)).run(partial(trio.sleep, 5))
    gaps_s = [later - earlier for earlier, later in itertools.pairwise(starts_s)]
    assert (statistics.mean(gaps_s), statistics.stdev(gaps_s)) == pytest.approx((0.01, 0.01), rel=0.15)
    assert (loop.successes, loop.not_sent) == (len(starts_s), 0)


async def test_a_late_call_is_timed_from_when_it_was_due(autojump_clock: trio.testing.MockClock) -> None:
    stalls_s = iter([4])

    async def call() -> tuple[int, str]:
        autojump_clock.jump(next(stalls_s, 0))
        return 0, ""

    await (loop := LoadLoop([call] * 1000, 100)).run(partial(trio.sleep, 4.01))
    assert loop.summary()["p50_ms"] == pytest.approx(2000, rel=0.15)


async def test_arrivals_beyond_the_bound_are_counted_and_not_sent(autojump_clock: trio.abc.Clock) -> None:
    async def call() -> tuple[int, str]:
        await trio.sleep(1)
        return 0, ""

    await (loop := LoadLoop([call] * 3, 200)).run(partial(trio.sleep, 2))
    assert (loop.successes, loop.not_sent) == (6, pytest.approx(400, rel=0.15))


@pytest.mark.parametrize("rate", [1e-6, 1e6])
async def test_a_run_ends_on_time_at_any_rate(autojump_clock: trio.testing.MockClock, rate: float) -> None:
    stalls_s = iter([10])

    async def call() -> tuple[int, str]:
        autojump_clock.jump(next(stalls_s, 0))
        return 0, ""

    async def until() -> None:
        for _ in range(5):
            await trio.sleep_until(10)

    await (loop := LoadLoop([call], rate)).run(until)
    assert (loop.seconds, loop.successes + loop.not_sent) == (10, pytest.approx(1 + 10 * rate, rel=0.01))


async def test_overloaded_calls_are_counted_apart_from_unknown_outcomes(autojump_clock: trio.abc.Clock) -> None:
    class Shed(Overloaded, Unavailable):
        pass

    errors = [Shed(), Overloaded(), OutcomeUnknown("lost")]

    async def call() -> tuple[int, str]:
        if errors:
            raise errors.pop()
        return 0, ""

    await (loop := LoadLoop([call], 20)).run(partial(trio.sleep, 1))
    assert loop.errors == {"Overloaded": 2, "OutcomeUnknown": 1}
