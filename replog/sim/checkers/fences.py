"""Checks the fencing tokens of leaders' terms (``Replica.fence``)."""

from __future__ import annotations

from replog.paxos.ballot import Ballot

from .violations import violation


class FenceChecker:
    """Checks that each term has one token, and that a later term has a larger one.

    Terms are ordered by their ballots. A paused leader may notice its term only after a later term has begun.
    """

    def __init__(self) -> None:
        self._fences: dict[Ballot, int] = {}

    def on_term(self, ballot: Ballot, fence: int) -> None:
        """Check that the leader at ``ballot`` may use the token ``fence``."""
        for other, other_fence in self._fences.items():
            if (other < ballot, other == ballot) != (other_fence < fence, other_fence == fence):
                raise violation(
                    "fences rise", f"the term of {ballot} has the fence {fence}, and that of {other} has {other_fence}"
                )
        self._fences[ballot] = fence
