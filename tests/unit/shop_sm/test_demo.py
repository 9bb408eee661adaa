"""``shop demo`` passes only if every replica has the exact totals, and can fail."""

import attrs
import pytest

from shop_sm.cli.demo import Outcome, ReplicaSummary
from shop_sm.tools.cdnow_dataset import KnownTotals, read_purchases, sample_file, totals_of

KNOWN = KnownTotals(orders=6_919, customers=2_357, units=16_479, revenue_minor=24_409_194)


def replica_summary(node: str, *, slot: int = 40, digest: str = "a1", totals: KnownTotals = KNOWN) -> ReplicaSummary:
    return ReplicaSummary(node, slot, digest, totals)


ONE, TWO, THREE = (replica_summary(node) for node in ("n1", "n2", "n3"))


def outcome_of(*replicas: ReplicaSummary) -> Outcome:
    return Outcome(KNOWN, list(replicas), [120.0], orders_per_s=5_000.4, seconds=1.5)


@pytest.mark.slow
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
