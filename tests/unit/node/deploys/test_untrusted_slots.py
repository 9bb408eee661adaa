"""What the leader concludes from the members' records when no trusted node is left."""

from __future__ import annotations

import pytest

from replog.apply.deploys.verified_results import Basis
from replog.node.deploys.untrusted_slots import Halt, review
from replog.paxos.messages import DigestChain, Revealed

OWN = DigestChain(b"5", 5, 9, {5: b"5", 7: b"7", 9: b"9", 12: b"12"})
"""Slot 5 is certified, the slots 7 and 9 are unguarded, and slot 12 is guarded."""
NOTHING = Revealed(5, b"5", 0, 9)
SAME, OTHER = Revealed(7, b"7", 0, 9), Revealed(7, b"other", 0, 9)
LOST = Revealed(0, b"", 7, 9)


@pytest.mark.parametrize(
    ("second", "third", "waived", "verdict"),
    [
        (NOTHING, SAME, (), Basis.UNREVEALED),
        (NOTHING, Revealed(4, b"overruled", 0, 9), (), Basis.UNREVEALED),
        (NOTHING, Revealed(0, b"", 6, 9), (), Basis.UNREVEALED),
        (NOTHING, SAME, (3,), Basis.UNREVEALED),
        (NOTHING, LOST, (), Halt(7, 9, awaited=(3,))),
        (NOTHING, LOST, (3,), Basis.UNVERIFIED),
        (NOTHING, None, (3,), Basis.UNVERIFIED),
        (NOTHING, None, (), Halt(7, 9, awaited=(3,), unreported=(3,))),
        (LOST, None, (), Halt(7, 9, awaited=(2, 3), unreported=(3,))),
        (None, None, (2,), Halt(7, 9, awaited=(3,), unreported=(3,))),
        (NOTHING, Revealed(5, b"5", 0, 7), (), Halt(7, 9, awaited=(3,), unreported=(3,))),
        (OTHER, LOST, (), Halt(7, 9, contradicted=(2,))),
        (OTHER, None, (2, 3), Halt(7, 9, contradicted=(2,))),
        (NOTHING, Revealed(8, b"8", 0, 9), (), Halt(7, 9, contradicted=(3,))),
    ],
)
def test_the_verdict_follows_from_the_records(second, third, waived, verdict):
    assert review(OWN, 5, {1: NOTHING, 2: second, 3: third}, waived) == verdict
