"""The small instances of the model; ``make model`` checks all of them."""

import pytest

from .instances import FAULTS, HOLD, AnyInstance
from .tlc import check, missing

pytestmark = pytest.mark.skipif(bool(missing()), reason=missing())


def _small(instances: tuple[AnyInstance, ...]) -> list[AnyInstance]:
    return [instance for instance in instances if instance.is_small]


@pytest.mark.parametrize("instance", _small(HOLD), ids=lambda instance: instance.name)
def test_tlc_finds_no_violation(instance: AnyInstance) -> None:
    """TLC looks at every state and finds nothing."""
    verdict = check(instance)
    assert verdict.is_whole, verdict.text


@pytest.mark.parametrize("instance", _small(FAULTS), ids=lambda instance: instance.name)
def test_omitting_a_rule_causes_a_violation(instance: AnyInstance) -> None:
    """Else the model would hold for another reason than its rules."""
    verdict = check(instance)
    assert verdict.violated, verdict.text
