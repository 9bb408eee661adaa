"""The steps get through a table beside any writers that insert ahead of them."""

import math
from types import SimpleNamespace

import pytest

from replog import ClientOptions
from replog.apply.deploys.versions import NEWEST_CLUSTER_VERSION, Versions
from replog.node.deploys.step_pacer import StepPacer


def started(proposed):
    pacer = StepPacer(SimpleNamespace(propose=lambda entry, _: not proposed.append(entry.step), repeat_at_s=math.inf))
    applier = SimpleNamespace(versions=Versions(cluster=NEWEST_CLUSTER_VERSION), code_state=None, code="")
    pacer.step(applier, 0, {}, 0.0)
    return pacer, applier


@pytest.mark.parametrize(
    ("clients", "rows", "steps_max"),
    [([2], 10_000, 4), ([2, 3, 4], 10_000, 4), (range(2, 22), 50, 4), ([0], 10_000, 320)],
    ids=["one writer", "three writers", "small writers", "timers"],
)
def test_the_steps_end_and_a_light_client_is_never_held_back(clients, rows, steps_max) -> None:
    proposed, left = [], 20_000
    pacer, applier = started(proposed)
    for turn in range(2000):
        sessions = {one: one and 100 * turn + one for one in clients}  # a client can change its session
        inserts = {1: 1} | {
            session: rows for one, session in sessions.items() if not one or pacer.admits(one, session, 1)
        }
        pacer.step(applier, done := len(proposed), inserts, 0.0)
        assert len(proposed) - done <= steps_max
        assert pacer.admits(1, 1, turn)
        if (left := left + sum(inserts.values()) - 64 * (len(proposed) - done)) <= 0:
            break
    assert (left <= 0, proposed) == (True, list(range(len(proposed))))


@pytest.mark.parametrize(("rows", "wait_s_max"), [(1100, 2), (10_000, None), (50_000, None)])
def test_a_call_behind_a_bulk_write_of_its_client_does_not_time_out(rows, wait_s_max) -> None:
    """After a refusal, a client sends only its first command. So the second one needs two admissions in a row."""
    proposed, left, served_s, was_admitted = [], 50_000, 0.0, True
    pacer, applier = started(proposed)
    for turn in range(5000):
        now_s, is_admitted = turn * 0.08, pacer.admits(2, 2, turn)  # simulated time
        served_s, was_admitted = now_s if is_admitted and was_admitted else served_s, is_admitted
        assert now_s - served_s < (wait_s_max or ClientOptions().timeout_s)
        pacer.step(applier, done := len(proposed), {2: rows} if is_admitted else {}, now_s)
        if (left := left + rows * is_admitted - 64 * (len(proposed) - done)) <= 0:
            break
    assert left <= 0


def test_a_hold_does_not_begin_between_the_submissions_of_one_call() -> None:
    """A ``submit_many`` that is refused in part would raise ``OutcomeUnknown``."""
    pacer, applier = started(proposed := [])
    for _ in range(4):
        assert pacer.admits(2, 2, 1)
        pacer.step(applier, len(proposed), {2: 4096}, 0.0)
    assert [pacer.admits(2, *later) for later in [(2, 4097), (2, 4097), (3, 1), (3, 1)]] == [False] * 4
