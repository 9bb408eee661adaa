"""Checks the fencing tokens of leaders' terms (``node.driver.fences``)."""

from replog.paxos.ballot import Ballot

from .violations import violation


class FenceChecker:
    """Checks that each leader term has one fencing token, and that a later term has a larger one.

    Terms are ordered by their ballots. A paused leader may notice its term only after a later term has begun.
    """

    def __init__(self) -> None:
        self.by_ballot: dict[Ballot, int] = {}
        """The token of each term that has begun."""

    def on_term(self, ballot: Ballot, fence: int) -> None:
        """Check that the fencing token ``fence`` of the leader at ``ballot`` is ordered like its ballot."""
        for other, other_fence in self.by_ballot.items():
            if (other < ballot, other == ballot) != (other_fence < fence, other_fence == fence):
                raise violation(
                    "fences rise",
                    f"fencing tokens are not ordered like their leaders' ballots: ballot {ballot} has token {fence}, "
                    f"and ballot {other} has token {other_fence}",
                )
        self.by_ballot[ballot] = fence
