"""``Leased``, the service of the simulated workers and holders, and the other versions of it that they run."""

from datetime import timedelta
from typing import Any, Final, Literal

from replog.recipes import Locks, Queue
from replog.service.calls.methods import command, query
from replog.service.service import Service

OldKind = Literal["quick", "slow", "raises", "hangs", "cancelled", "crashes"]
Kind = Literal["quick", "slow", "raises", "hangs", "cancelled", "crashes", "new"]
"""What a job does.

``"cancelled"`` always ends by an outer timeout, and ``"crashes"`` always kills its worker's process. Only some workers
can decode ``"new"``.
"""
LEASE: Final = timedelta(seconds=0.5)
UNFINISHED_MAX: Final = 3
_AROUND_A_CRASH: Final[tuple[Kind, ...]] = ("quick", "quick", "quick", "crashes", "quick")
_SETTINGS: Final[dict[str, Any]] = {
    "attempts_max": 2,
    "backoff": timedelta(seconds=0.05),
    "time_limit": timedelta(seconds=1),
}


class _First(Service):
    """Version 1, which has a longer lease. The underscores keep the other simulated clients away from the parts."""

    _locks = Locks()
    _jobs = Queue[Kind](lease=1.5 * LEASE, **_SETTINGS)

    @command
    def push(self, kind: Kind, is_delayed: bool = False) -> None:
        """Add a job, unless the workers already have enough."""
        if self.unfinished() < UNFINISHED_MAX:
            self._jobs.push(kind, LEASE / 2 if is_delayed else None)

    @command
    def push_crashing(self) -> None:
        """Add a job that crashes its worker between quick ones, so that a worker may take them together."""
        if self.unfinished() < UNFINISHED_MAX:
            for kind in _AROUND_A_CRASH:
                self._jobs.push(kind)

    @query
    def unfinished(self) -> int:
        """Return the number of jobs that are neither done nor dead."""
        return sum(count for state, count in self._jobs.counts().items() if state != "dead")


class Leased(_First, version=2, previous=_First):
    """Locks and a queue. Simulating this service adds workers and lock holders."""

    _jobs = Queue[Kind](lease=LEASE, **_SETTINGS)


class LongLease(Service):
    """The class of a worker that assumes a longer lease than any cluster grants, and no time limit."""

    _jobs = Queue[Kind](lease=5 * LEASE)


class OldKinds(Service):
    """The class of a worker that cannot decode every job."""

    _jobs = Queue[OldKind](lease=LEASE)
