"""``JobsAhead``: the jobs that one acknowledgement has leased for a worker, until it starts them or gives them back.

Each is an ordinary lease whose first request has already been sent. If the reply was lost, the lease repeats its own
request, which returns the same job. Nothing renews these leases, so they are held only for a short time.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from .lease_machine import LeaseMachine, Outcome
from .lease_requests import JobRequests

HELD_FOR: Final = 0.1
"""The share of its lease after which a job that has not started is given back. Its time limit runs meanwhile."""

type JobLease = tuple[JobRequests, LeaseMachine]


class JobsAhead:
    """Leases in the order of their jobs. One thread may take them while another gives them up.

    Attributes:
        cancel_timer: Cancels the call of ``give_up`` that the driver has planned.
    """

    def __init__(self, leases: Iterable[JobLease] = ()) -> None:
        self._leases = deque(leases)
        self._unused: list[LeaseMachine] = []
        self.cancel_timer: Callable[[], object] = lambda: None

    def __bool__(self) -> bool:
        return bool(self._leases)

    def pop(self) -> JobLease | None:
        """Return the next lease, or None if none is left."""
        lease = self._pop()
        if lease is not None and not self._leases and not self._unused:
            self.cancel_timer()
        return lease

    def give_up(self) -> Iterator[LeaseMachine]:
        """End the leases that are left, and yield each one that the caller must give back.

        If the cluster has not taken one back in time, leave the others to the timer. An outage then delays the caller
        once, and not once for each job.
        """
        while (lease := self._pop()) is not None:
            _, unused = lease
            unused.end(Outcome.UNUSED)
            self._unused.append(unused)
        for machine in self._unused:
            if machine.is_owed:
                yield machine
                if machine.is_owed:
                    return

    def _pop(self) -> JobLease | None:
        try:
            return self._leases.popleft()
        except IndexError:
            return None
