"""``shop demo`` passes only if every replica has the exact totals, and can fail."""

from __future__ import annotations

import json
import os
import subprocess
import sys

import attrs
import pytest

from shop_sm.cli.demo import Outcome, ReplicaSummary
from shop_sm.tools.cdnow_dataset import KnownTotals, read_purchases, sample_file, totals_of

KNOWN = KnownTotals(orders=6_919, customers=2_357, units=16_479, revenue_minor=24_409_194)
DEADLINE_S = 120


def replica_summary(node: str, *, slot: int = 40, digest: str = "a1", totals: KnownTotals = KNOWN) -> ReplicaSummary:
    return ReplicaSummary(node, slot, digest, totals)


ONE, TWO, THREE = (replica_summary(node) for node in ("n1", "n2", "n3"))


def outcome_of(*replicas: ReplicaSummary) -> Outcome:
    return Outcome(KNOWN, list(replicas), [120.0], orders_per_s=5_000.4, seconds=1.5)


@pytest.mark.processes
@pytest.mark.xdist_group("processes")
@pytest.mark.parametrize("kills", [pytest.param(0, marks=pytest.mark.long), 1, pytest.param(5, marks=pytest.mark.long)])
def test_the_demo_ends_with_the_known_totals_on_every_replica(kills: int) -> None:
    """The demo kills leaders under load, and all three replicas end with exactly the sample's totals.

    Each kill must interrupt the load. With five kills, the load would finish before the second kill if it did not wait
    for the first failover to end.
    """
    environment = {name: value for name, value in os.environ.items() if not name.startswith("REPLOG_")}
    done = subprocess.run(
        [sys.executable, "-m", "shop_sm", "demo", "--json", "--kills", str(kills)],
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
        check=False,
        env=environment,
    )
    assert done.returncode == 0, done.stderr
    fields = json.loads(done.stdout)
    assert fields["ok"] is True
    assert (fields["orders"], fields["customers"], fields["units"]) == (6_919, 2_357, 16_479)
    assert fields["revenue_minor"] == 24_409_194
    assert sorted(fields["digests"]) == ["n1", "n2", "n3"]
    assert len(set(fields["digests"].values())) == 1
    assert fields["leader_kills"] == len(fields["gaps_ms"]) == kills
    assert all(gap_ms > 0 for gap_ms in fields["gaps_ms"])
    assert fields["failover_ms"] == max(fields["gaps_ms"], default=None)
    assert fields["orders_per_s"] > 0


def test_the_sample_file_has_the_published_totals() -> None:
    """The bundled sample file has the totals that its source publishes."""
    with sample_file() as path:
        assert totals_of(read_purchases(path)) == KNOWN


def test_the_outcome_is_right_if_all_replicas_match_the_expected_totals() -> None:
    """The outcome is right if all three replicas have the same slot, the same digest and the expected totals."""
    outcome = outcome_of(ONE, TWO, THREE)
    assert outcome.is_right
    assert outcome.fields()["ok"] is True
    assert outcome.fields()["digests"] == {"n1": "a1", "n2": "a1", "n3": "a1"}


@pytest.mark.parametrize(
    "replicas",
    [
        (ONE, TWO, replica_summary("n3", digest="b2")),
        (ONE, TWO, replica_summary("n3", slot=41)),
        (ONE, TWO, replica_summary("n3", totals=attrs.evolve(KNOWN, revenue_minor=KNOWN.revenue_minor - 1))),
        (ONE, TWO, replica_summary("n3", totals=attrs.evolve(KNOWN, orders=KNOWN.orders + 1))),
        (ONE, TWO),
        (),
    ],
    ids=["another digest", "another slot", "a cent short", "an order twice", "a replica missing", "none"],
)
def test_a_differing_or_missing_replica_makes_the_outcome_wrong(
    replicas: tuple[ReplicaSummary, ...], capsys: pytest.CaptureFixture[str]
) -> None:
    """One differing or missing replica makes the outcome wrong, in both the JSON and the text output."""
    outcome = outcome_of(*replicas)
    assert not outcome.is_right
    assert outcome.fields()["ok"] is False
    outcome.show()
    assert "wrong: " in capsys.readouterr().out


def test_the_worst_replica_is_the_one_reported() -> None:
    """The JSON output reports the totals of the replica with the lowest figures."""
    short = attrs.evolve(KNOWN, orders=1, revenue_minor=5)
    fields = outcome_of(ONE, replica_summary("n2", totals=short), THREE).fields()
    assert (fields["orders"], fields["revenue_minor"]) == (1, 5)


def test_the_outcome_is_wrong_if_all_replicas_agree_on_wrong_totals() -> None:
    """The outcome is wrong if all replicas agree on wrong totals, as when they all lose the same order."""
    short = attrs.evolve(KNOWN, orders=KNOWN.orders - 1)
    assert not outcome_of(*(replica_summary(node, totals=short) for node in ("n1", "n2", "n3"))).is_right
