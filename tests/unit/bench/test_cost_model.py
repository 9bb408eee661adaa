"""Tests that the cost model recovers known prices from synthetic workloads."""

import pytest

from bench.cost_model import Load, Prices, fit, shares_of

KINDS = [(1.0, 1.0), (0.2, 0.5), (0.04, 0.04), (0.04, 0.3), (0.01, 0.01), (0.002, 0.004)]


def synthetic_workloads(prices: Prices, error: float = 0.0) -> list[Load]:
    """Build workloads that follow the prices, with alternating positive and negative error."""
    loads = [Load(slots=slots, frames=frames, cost=1.0) for slots, frames in KINDS]
    return [
        Load(slots=each.slots, frames=each.frames, cost=prices.of(each) * (1 + error * (-1) ** number))
        for number, each in enumerate(loads)
    ]


def test_the_fit_recovers_exact_prices_without_noise() -> None:
    """Without noise, the fit recovers the prices exactly."""
    found = fit(synthetic_workloads(Prices(slot_us=900.0, frame_us=48.0, command_us=13.0)))
    assert (found.slot_us, found.frame_us, found.command_us) == pytest.approx((900.0, 48.0, 13.0))


def test_cheap_workloads_weigh_as_much_in_the_fit_as_expensive_ones() -> None:
    """Cheap workloads determine the per-command price, although the error of expensive ones exceeds that price."""
    found = fit(synthetic_workloads(Prices(slot_us=900.0, frame_us=48.0, command_us=13.0), error=0.03))
    assert found.command_us == pytest.approx(13.0, rel=0.1)
    assert found.slot_us == pytest.approx(900.0, rel=0.15)


def test_a_negative_price_is_clamped_to_zero() -> None:
    """A negative price is fixed at zero, and the other prices are refitted."""
    loads = [Load(slots=slots, frames=frames, cost=100 * slots + 5 - 4 * frames) for slots, frames in KINDS]
    found = fit(loads)
    assert found.frame_us == 0.0
    assert found.slot_us > 0
    assert found.command_us > 0


def test_too_few_loads_are_refused() -> None:
    """Two workloads are too few to fit three prices."""
    with pytest.raises(ValueError, match="three prices"):
        fit(synthetic_workloads(Prices(slot_us=1.0, frame_us=1.0, command_us=1.0))[:2])


def test_each_part_of_a_cost_gets_its_own_prices() -> None:
    loads = synthetic_workloads(Prices(slot_us=900.0, frame_us=48.0, command_us=13.0))
    first = [600 * each.slots + 13 for each in loads]
    second = [300 * each.slots + 48 * each.frames for each in loads]
    assert shares_of(loads, [first, second]) == [
        pytest.approx([600, 0, 13], abs=1e-6),
        pytest.approx([300, 48, 0], abs=1e-6),
    ]
