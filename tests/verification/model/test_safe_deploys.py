"""The small instances of the model of safe deploys; ``make model`` also checks the large ones."""

from __future__ import annotations

import pytest

from .safe_deploys import FAULTY, SMALL, Instance, search

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    "instance", [pytest.param(one, marks=pytest.mark.long if one == Instance(1, 2) else ()) for one in SMALL], ids=str
)
def test_the_model_has_no_counterexample(instance: Instance) -> None:
    verdict = search(instance)
    assert verdict.counterexample == []
    assert verdict.states > 10_000


@pytest.mark.parametrize("instance", FAULTY, ids=lambda instance: instance.without.name.lower())
def test_leaving_a_rule_out_gives_a_counterexample(instance: Instance) -> None:
    """Otherwise the rule would be unnecessary, or the model too weak to show why it is needed."""
    assert search(instance).counterexample
