"""The status names a round trip that is too long for an election, and a link that is too slow for the writes."""

import random
import re
from itertools import combinations
from typing import Any

import attrs
import pytest

from replog.cli.views.status_table import round_trips_line
from replog.client.admin.cluster_report import MemberReport
from tests.unit.cli.clusters import judge, up


def placed(*places_ms: float, rounds: int = 3) -> list[MemberReport]:
    """Return voters on a line. A round trip takes 1 ms plus their distance."""
    return [
        up(
            number,
            round_trips_ms={f"n{peer}": 1 + abs(here - there) for peer, there in enumerate(places_ms, 1)},
            heartbeat_interval_ms=100.0,
            election_timeout_ms=100.0 * rounds,
        )
        for number, here in enumerate(places_ms, 1)
    ]


@pytest.mark.parametrize("seed", range(40))
def test_the_failures_survived_count_only_links_that_can_elect_and_the_advice_restores_them(seed: int) -> None:
    draw = random.Random(seed)
    count = draw.choice((3, 5))
    places = [draw.choice((0, 0, 0, 200, 400, 650)) for _ in range(count)]

    def elects(left: tuple[int, ...]) -> bool:
        return any(sum(abs(here - there) < 299 for there in left) > count // 2 for here in left)

    report = judge(placed(*places), voter_count=count)
    assert report.failures_survived == sum(all(map(elects, combinations(places, count - lost))) for lost in (1, 2))
    assert report.can_write
    advice = re.search(r"election_rounds = (\d+)", str(report.next_steps))
    assert bool(advice) is (report.verdict == "degraded") is (max(places) - min(places) > 299)
    if advice:
        assert judge(placed(*places, rounds=int(advice[1])), voter_count=count).verdict == "healthy"


@pytest.mark.parametrize(
    ("fields", "verdict"),
    [
        ({"round_trips_ms": {"n1": 1.0, "n2": 1.0, "n3": 1.0}}, "healthy"),
        ({"is_voter": False}, "healthy"),
        ({"round_trips_ms": {}, "heartbeat_interval_ms": 0.0, "election_timeout_ms": 0.0}, "degraded"),
    ],
    ids=["only one end is late", "a learner", "an older release"],
)
def test_which_distant_members_matter(fields: dict[str, Any], verdict: str) -> None:
    *near, far = placed(0, 0, 0, 400)
    far = attrs.evolve(far, **fields)
    assert judge([*near, far], voter_count=3 + far.is_voter).verdict == verdict


@pytest.mark.parametrize(("far_ms", "slow_links"), [(20, ("n3",)), (500, ("n3",)), (9000, ())])
def test_a_queue_is_not_taken_for_a_distance(far_ms: int, slow_links: tuple[str, ...]) -> None:
    leader, *others = placed(0, 0, far_ms)
    report = judge([attrs.evolve(leader, slow_links=slow_links), *others], voter_count=3)
    assert report.verdict == "degraded"
    assert "the link between n1 and n3" in report.summary
    assert "election_rounds" not in str(report.next_steps)


def test_the_status_shows_each_round_trip() -> None:
    line = round_trips_line(judge(placed(0, 1, 70), voter_count=3))
    assert line == "round trips: n1-n2 2.0 ms, n1-n3 71.0 ms, n2-n3 70.0 ms"
