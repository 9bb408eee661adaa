"""Submissions on their way to the core: everybody in his turn, and no more at once than is done in a moment.

The core takes submissions as they come, and what it has taken it does in that order. So what comes faster than it is
done waits here, where a client that asks for little is not behind one that asks for everything: it waits for a *round*,
which is what the core is given at once. Rounds grow and shrink with the time that they take, and are short while there
is such a client.

Where nothing waits this is one comparison a submission.

Never: refuse anything; hold anything back from a core that has nothing to do.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from replog.apply.submissions import Submission
from replog.node.interface.authorization import Caller
from replog.paxos.replica import Replica
from replog.wire.client_messages import Submit

from .fair_queue import FairQueue
from .quotas import MemoryQuota

ROUND_S: Final = 0.01
"""What a round should take."""
FLOODED_ROUND_S: Final = 0.002
"""The same while somebody who asks for little waits beside one who asks for everything: the one waits for some rounds,
and the other has what is left. Short rounds cost more, each its slot and its write."""
_ROUND_COST_FIRST: Final = 256 * 1024
_ROUND_COST_MIN: Final = 16 * 1024
_ROUND_COST_MAX: Final = 4 * 2**20
_COMMAND_COST: Final = 100
"""Of what a command costs beside its bytes."""
_UNAPPLIED_SLOTS_MAX: Final = 1
"""A core that is so far ahead of the state machine has nothing to gain from another round."""

Give = Callable[[Caller, Submit, Submission], None]
"""Hands a submission to the core, and tells its client what comes of that."""


class SubmissionQueue:
    """See the top of the module."""

    def __init__(self, replica: Replica, kept: MemoryQuota, give: Give) -> None:
        self._replica = replica
        self._kept = kept
        self._give = give
        self._turns: FairQueue[tuple[Caller, Submit, Submission, int]] = FairQueue()
        self._round_cost = _ROUND_COST_FIRST
        self._left = self._round_cost
        """Of the round."""
        self._held_since_s: float | None = None
        """Since when something waits for the core."""

    def put(self, caller: Caller, message: Submit, submission: Submission, count: int) -> None:
        """Give it to the core now, or when its turn comes; ``count``: its commands."""
        cost = len(message.submission) + _COMMAND_COST * count
        if self._left > 0 and not self._turns.count:
            self._left -= cost
            self._give(caller, message, submission)
        else:
            self._turns.put(caller.tenant, (caller, message, submission, cost), cost)
            self._kept.add(caller.tenant, self._kept.weight(len(message.submission)))

    def is_due(self) -> bool:
        """Whether something waits that the core may be given."""
        return self._turns.count > 0 and (self._left > 0 or self._is_core_free())

    def _is_core_free(self) -> bool:
        replica = self._replica
        if not replica.is_leading:
            return True
        applied_through = replica.standing.applied_through
        return not replica.submissions_waiting and applied_through + _UNAPPLIED_SLOTS_MAX >= replica.chosen_through

    def go_on(self, now_s: float) -> None:
        """Give the core what its round has room for; another one begins when it is done with the last."""
        if not self._turns.count:
            return
        if self._left <= 0:
            if not self._is_core_free():
                self._held_since_s = now_s if self._held_since_s is None else self._held_since_s
                return
            self._begin_round(now_s)
        turns = self._turns
        while turns.count and self._left > 0:
            caller, message, submission, cost = turns.take()
            self._kept.add(caller.tenant, -self._kept.weight(len(message.submission)))
            if not caller.link.is_closed:  # else nobody hears what comes of it
                self._left -= cost
                self._give(caller, message, submission)

    def _begin_round(self, now_s: float) -> None:
        if self._held_since_s is not None:
            is_long = now_s > self._held_since_s + (FLOODED_ROUND_S if self._turns.is_flooded else ROUND_S)
            cost = self._round_cost // 2 if is_long else self._round_cost + self._round_cost // 4
            self._round_cost = min(max(cost, _ROUND_COST_MIN), _ROUND_COST_MAX)
            self._held_since_s = None
        self._left = self._round_cost
