"""The steps get through a table beside any writers that insert ahead of them."""

import math
from types import SimpleNamespace

import pytest

from replog.apply.deploys.versions import NEWEST_CLUSTER_VERSION, Versions
from replog.node.deploys.step_pacer import StepPacer


@pytest.mark.parametrize(
    ("clients", "rows", "steps_max"),
    [([2], 10_000, 4), ([2, 3, 4], 10_000, 4), (range(2, 22), 50, 4), ([0], 10_000, 320)],
    ids=["one writer", "three writers", "small writers", "timers"],
)
def test_the_steps_end_and_a_light_client_is_never_held_back(clients, rows, steps_max) -> None:
    proposed, left = [], 20_000
    pacer = StepPacer(SimpleNamespace(propose=lambda entry, _: not proposed.append(entry.step), repeat_at_s=math.inf))
    applier = SimpleNamespace(versions=Versions(cluster=NEWEST_CLUSTER_VERSION), code_state=None, code="")
    pacer.step(applier, 0, {}, 0.0)
    for turn in range(2000):
        sessions = {one: one and 100 * turn + one for one in clients}  # a client can change its session
        inserts = {1: 1} | {session: rows for one, session in sessions.items() if not one or pacer.admits(one, session)}
        pacer.step(applier, done := len(proposed), inserts, 0.0)
        assert len(proposed) - done <= steps_max
        assert pacer.admits(1, 1)
        if (left := left + sum(inserts.values()) - 64 * (len(proposed) - done)) <= 0:
            break
    assert (left <= 0, proposed) == (True, list(range(len(proposed))))
