"""Load shedding in a queueing model with virtual time. The same arrivals without shedding are the oracle."""

import math
import pickle
import random
from collections import Counter, deque
from collections.abc import Callable, Sequence

import pytest

import replog
from replog.client.core.load_shedder import CallShed, LoadShedder
from replog.client.core.shed_exemptions import never_shed

CAPACITY_PER_S = 200
TICKS_PER_S = 100
Curve = Callable[[float], float]


def outcomes(
    load: Curve,
    *,
    speed: Curve = lambda _: 1,
    timeouts_s: Sequence[float] = (10,),
    clients: int = 1,
    latency_s: float = 0.01,
    judged_s: tuple[int, int] = (0, 40),
    may_shed: bool = True,
) -> Counter[str]:
    """Count how calls end within ``judged_s``. ``load`` and ``speed`` give shares of the capacity at each time."""
    draw, counts = random.Random(1), Counter[str]()
    shedders, queued = [LoadShedder() for _ in range(clients)], [0] * clients
    server = deque[tuple[int, float, float]]()
    arrivals = work = 0.0
    for tick in range(judged_s[1] * TICKS_PER_S):
        now_s = tick / TICKS_PER_S
        if now_s == judged_s[0]:
            counts.clear()
        arrivals += load(now_s) * CAPACITY_PER_S / TICKS_PER_S
        while arrivals > 0:
            arrivals -= draw.expovariate(1)
            client, deadline_s = draw.randrange(clients), now_s + draw.choice(timeouts_s)
            if may_shed and shedders[client].refusal(now_s, queued[client], deadline_s):
                counts["shed"] += 1
            else:
                queued[client] += 1
                server.append((client, now_s + latency_s, deadline_s))
        work = work % 1 + speed(now_s) * CAPACITY_PER_S / TICKS_PER_S
        while work >= 1 and server and server[0][1] <= now_s:
            client, _, deadline_s = server.popleft()
            work -= 1
            queued[client] -= 1
            shedders[client].answered += 1
            counts["success" if now_s <= deadline_s else "late"] += 1
        if tick % 5 == 0:
            for shedder, length in zip(shedders, queued, strict=True):
                shedder.measure(now_s, length)
    return counts


@pytest.mark.slow
@pytest.mark.parametrize("times", [1.2, 2, 10])
@pytest.mark.parametrize(
    ("clients", "timeouts_s"), [(1, [10]), (1, [1]), (1, [0.2]), (1, [0.5, 3, 10]), (4, [1]), (8, [4]), (50, [10])]
)
def test_a_lasting_overload_is_served_at_capacity(times: float, clients: int, timeouts_s: list[float]) -> None:
    counts = outcomes(lambda _: times, clients=clients, timeouts_s=timeouts_s, judged_s=(70, 90))
    assert counts["success"] >= 0.95 * 20 * CAPACITY_PER_S, counts


@pytest.mark.slow
def test_few_calls_are_late_when_the_overload_begins() -> None:
    counts = outcomes(lambda _: 2)
    assert counts["late"] < 0.01 * counts["success"], counts
    assert not outcomes(lambda _: 2, judged_s=(30, 40), may_shed=False)["success"]


HARMLESS: dict[str, tuple[Curve, Curve, float]] = {
    "a burst": (lambda at_s: 3 * (at_s < 4.5), lambda _: 1, 0.01),
    "repeated bursts": (lambda at_s: 9 * (at_s % 10 < 1), lambda _: 1, 0.01),
    "a pause": (lambda _: 0.9, lambda at_s: not 5 < at_s < 13, 0.01),
    "two pauses": (lambda _: 0.9, lambda at_s: not (5 < at_s < 9 or 9.02 < at_s < 13), 0.01),
    "a slowdown": (lambda _: 0.9, lambda at_s: 0.03 if 20 < at_s < 23 else 1, 0.01),
    "a pause in a burst": (lambda at_s: 2 * (at_s < 6), lambda at_s: not 2 < at_s < 5, 0.01),
    "a burst on a slow link": (lambda at_s: 50 if 20 < at_s < 20.1 else 0.05, lambda _: 1, 0.4),
    "a burst on a slow disk": (
        lambda at_s: 50 if 20 < at_s < 20.1 else 0.05,
        lambda at_s: 999 * (at_s % 1 == 0),
        1,
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("case", HARMLESS)
def test_nothing_is_shed_if_every_call_would_succeed(case: str) -> None:
    load, speed, latency_s = HARMLESS[case]
    expected = outcomes(load, speed=speed, latency_s=latency_s, may_shed=False)
    assert set(expected) == {"success"}
    assert outcomes(load, speed=speed, latency_s=latency_s) == expected


@pytest.mark.slow
@pytest.mark.parametrize(("latency_s", "timeout_s"), [(0.25, 1), (0.4, 2), (1, 10), (2.5, 10)])
def test_a_rising_load_on_a_distant_link_is_no_overload(latency_s: float, timeout_s: float) -> None:
    link = {"latency_s": latency_s, "timeouts_s": [timeout_s], "judged_s": (0, 14)}
    assert set(outcomes(lambda at_s: 15 if at_s > 10 else 0.5, speed=lambda _: 100, **link)) == {"success"}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(40))
def test_a_random_burst_or_slowdown_that_would_succeed_is_not_shed(seed: int) -> None:
    draw = random.Random(seed)
    usual, began_s, lasts_s = draw.uniform(0.02, 0.5), draw.uniform(15, 20), draw.uniform(0.1, 3)
    load, speed = (usual, draw.uniform(0, 0.1)) if seed % 2 else (draw.uniform(1, 5) / lasts_s, 1)
    case = {
        "load": lambda at_s: load if 0 < at_s - began_s < lasts_s else usual,
        "speed": lambda at_s: speed if 0 < at_s - began_s < lasts_s else 1,
        "latency_s": draw.choice([0.01, 0.3] if seed % 2 else [0.01, 0.3, 1, 2, 3]),
        "clients": draw.choice([1, 3]),
    }
    assert set(expected := outcomes(**case, may_shed=False)) == {"success"}
    assert outcomes(**case) == expected


@pytest.mark.slow
@pytest.mark.parametrize(
    ("load", "speed", "latency_s"), [(1.1, 1, 0.01), (8, 1, 0.01), (6, 1, 1), (1.5, 1, 3), (0.9, 0.5, 0.01)]
)
def test_shedding_begins_in_time_after_a_normal_load(load: float, speed: float, latency_s: float) -> None:
    counts = outcomes(
        lambda at_s: load if at_s > 20 else 0.9,
        speed=lambda at_s: speed if at_s > 20 else 1,
        latency_s=latency_s,
        judged_s=(20, 150),
    )
    assert counts["shed"]
    assert counts["late"] < CAPACITY_PER_S, counts


@pytest.mark.slow
def test_a_lasting_slowdown_is_served_at_the_new_capacity() -> None:
    counts = outcomes(lambda _: 0.9, speed=lambda at_s: 0.1 if at_s > 20 else 1, judged_s=(60, 80))
    assert counts["success"] >= 0.95 * 20 * 0.1 * CAPACITY_PER_S, counts


def test_a_burst_after_an_overload_may_use_its_whole_timeout() -> None:
    counts = outcomes(lambda at_s: 3 if at_s < 15 or 30 < at_s < 34 else 0.3, judged_s=(16, 50))
    assert set(counts) == {"success"}


@pytest.mark.slow
def test_shedding_ends_although_the_round_trip_takes_most_of_the_timeout() -> None:
    counts = outcomes(lambda at_s: 2 if at_s < 10 else 0.5, timeouts_s=[1], latency_s=0.6, judged_s=(30, 60))
    assert set(counts) == {"success"}


@pytest.mark.slow
def test_an_outage_ends_shedding_but_a_failover_does_not() -> None:
    assert not outcomes(lambda _: 3, speed=lambda at_s: at_s < 20, judged_s=(26, 30))
    assert not outcomes(lambda _: 10, speed=lambda at_s: not 30 < at_s < 32, judged_s=(25, 50))["late"]


@pytest.mark.slow
def test_exempt_calls_and_calls_without_a_deadline_are_admitted() -> None:
    assert not outcomes(lambda _: 3, timeouts_s=[math.inf])["shed"]
    with never_shed():
        assert not outcomes(lambda _: 3)["shed"]


def test_the_error_has_both_types_and_a_public_name() -> None:
    error = pickle.loads(pickle.dumps(CallShed("busy")))
    assert isinstance(error, replog.Overloaded)
    assert isinstance(error, replog.Unavailable)
    assert type(error).__name__ == "Overloaded"
