"""The drill of ``make drill``, with few orders."""

from pathlib import Path

import pytest

from tests.unit.backup.drill import drill

pytestmark = pytest.mark.processes


@pytest.mark.slow
async def test_the_drill_restores_the_exact_totals_of_a_slot(quick_path: Path) -> None:
    """The drill backs up under load, destroys the cluster, and restores the exact totals of a chosen slot."""
    counted = await drill(quick_path, orders=300)
    assert counted.totals.currencies[0].revenue_minor > 0
