"""The shop's checks catch its mutants."""

import pytest

from tests.unit.shop_sm.mutants import MUTANTS, Mutant, what_catches

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    "mutant",
    [pytest.param(one, id=one.name, marks=pytest.mark.long if place % 5 else ()) for place, one in enumerate(MUTANTS)],
)
def test_every_mutant_is_caught(mutant: Mutant) -> None:
    """Each mutant differs from the model or breaks an invariant within four random histories."""
    assert what_catches(mutant) is not None


def test_the_unmutated_shop_passes_the_same_histories() -> None:
    """As a control, the same histories find no difference in an unchanged copy of the shop."""
    assert what_catches(Mutant("none", "shop.py", "class Shop(", "class Shop(")) is None
