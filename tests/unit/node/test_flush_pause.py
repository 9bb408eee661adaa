"""The pause between two flushes of the state follows their cost, within its bounds."""

from __future__ import annotations

import pytest

from replog.node.state_jobs.scheduler import flush_pause_s


@pytest.mark.parametrize(
    ("interval_s", "took_s", "keys", "pause_s"),
    [
        pytest.param(0.25, 0.001, 5000, 0.25, id="quick"),
        pytest.param(0.25, 0.02, 5000, 1.0, id="costly"),
        pytest.param(0.25, 60.0, 3, 0.25, id="a slow fsync of few keys"),
        pytest.param(1.0, 60.0, 5000, 2.0, id="at most two seconds"),
        pytest.param(0.01, 60.0, 5000, 0.08, id="at most eight intervals"),
        pytest.param(10.0, 60.0, 5000, 10.0, id="a long interval"),
        pytest.param(0.0, 60.0, 5000, 0.0, id="shutdown"),
    ],
)
def test_the_pause(interval_s: float, took_s: float, keys: int, pause_s: float) -> None:
    assert flush_pause_s(interval_s, took_s, keys) == pytest.approx(pause_s)
