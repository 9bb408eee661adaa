"""Choose which seeds of a repeated check run in CI."""

from collections.abc import Container, Iterable
from typing import Any

import pytest


def long_except(seeds: Iterable[int], in_ci: Container[int]) -> list[Any]:
    """Return ``seeds`` as test parameters. Those that are not ``in_ci`` get the marker ``long``."""
    return [pytest.param(seed, marks=() if seed in in_ci else pytest.mark.long) for seed in seeds]


def known_first(known: Iterable[int], seeds: Iterable[int]) -> list[int]:
    """Order a search for a rare state so that it starts with the seeds that are known to reach that state.

    A change to the simulator can make the known seeds miss it. The search then takes longer, but does not fail.
    """
    return list(dict.fromkeys([*known, *seeds]))
