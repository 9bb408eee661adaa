"""Connectivity and failure tolerance, on examples and by brute force on random clusters."""

import random
from itertools import chain, combinations

import pytest

from replog.client.admin import quorum_analysis
from replog.client.admin.quorum_analysis import Connectivity, gaps


def nodes(count: int) -> list[str]:
    return [f"n{number}" for number in range(1, count + 1)]


def reach(count: int, *missing: tuple[int, int], voters: int = 0) -> Connectivity:
    links: dict[str, dict[str, str]] = {}
    for first, second in missing:
        links.setdefault(f"n{first}", {})[f"n{second}"] = "timed out"
    return Connectivity(nodes(count), nodes(count), gaps(nodes(count), links), (voters or count) // 2 + 1)


@pytest.mark.parametrize(
    ("network", "survived"),
    [
        (reach(1), 0),
        (reach(2), 0),
        (reach(3), 1),
        (reach(5), 2),
        (reach(2, voters=3), 0),
        (reach(1, voters=3), -1),
        (reach(0, voters=3), -1),
        (reach(3, (1, 2)), 0),
        (reach(3, (1, 2), (1, 3)), 0),
        (reach(3, (1, 2), (1, 3), (2, 3)), -1),
        (reach(5, (1, 2)), 2),
        (reach(5, (1, 2), (3, 4)), 2),
        (reach(5, (1, 5), (2, 5), (3, 5), (4, 5)), 1),
        (reach(4, (1, 2), (3, 4), voters=5), 1),
        (reach(5, (1, 2), (2, 3), (3, 4), (4, 5), (5, 1)), 1),
    ],
)
def test_fault_tolerance_is_computed_from_connectivity(network: Connectivity, survived: int) -> None:
    """A leader must hear a quorum directly. Live voters that do not hear each other are no quorum."""
    assert network.survives() == survived


def test_a_link_is_missing_if_either_end_reports_a_problem() -> None:
    """A link is missing if either end reports a problem. An end that reports nothing is assumed to hear its peer."""
    both, one = gaps(
        nodes(3), {"n1": {"n2": "timed out", "n3": ""}, "n2": {"n1": "refused", "n3": ""}, "n3": {"n1": "x"}}
    )
    assert str(both) == "n1 and n2 do not hear each other"
    assert both.deaf == {"n1": "timed out", "n2": "refused"}
    assert str(one) == "n3 does not hear n1"
    assert not gaps(nodes(3), {})


@pytest.mark.parametrize("seed", range(200))
def test_fault_tolerance_matches_brute_force_on_random_networks(monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    """``survives`` matches brute force on random networks, and the bound for large clusters never exceeds it."""
    draw = random.Random(seed)
    count = draw.randint(1, 7)
    pairs = list(combinations(range(1, count + 1), 2))
    network = reach(count, *draw.sample(pairs, draw.randint(0, len(pairs))), voters=draw.randint(count, count + 1))

    def works_without(lost: tuple[str, ...]) -> bool:
        left = set(network.voters) - set(lost)
        return any(sum(network.is_linked(node, other) for other in left) >= network.quorum for node in left)

    fatal = [
        lost for size in range(count + 1) for lost in combinations(network.voters, size) if not works_without(lost)
    ]
    assert network.survives() == min(map(len, fatal)) - 1
    monkeypatch.setattr(quorum_analysis, "EXACT_VOTERS_MAX", 0)
    assert network.survives() <= min(map(len, fatal)) - 1


@pytest.mark.slow
def test_the_analysis_finishes_for_101_voters() -> None:
    """The analysis finishes for 101 voters. A node's status can name any number of them."""
    missing = list(chain(combinations(range(1, 6), 2)))
    assert reach(101).survives() == 50
    assert reach(101, *missing).survives() == 50
