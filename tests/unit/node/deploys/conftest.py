"""Fixtures for the tests of deploys."""

import math

import pytest

from replog.apply.deploys import trial_runner


@pytest.fixture(autouse=True)
def whole_trials(monkeypatch: pytest.MonkeyPatch) -> None:
    """Run each trial in one slice, however busy the machine is, so that one request begins an activation."""
    monkeypatch.setattr(trial_runner, "TRIAL_SLICE_S_MIN", math.inf)
    monkeypatch.setattr(trial_runner, "TRIAL_SLICE_S_MAX", math.inf)
