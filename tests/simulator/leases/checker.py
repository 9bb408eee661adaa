"""``LeaseChecker``: the guarantees that the users of locks and jobs rely on."""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import attrs

from replog.apply.execution.state_access import scan_range
from replog.paxos.ballot import Slot
from replog.paxos.values import stamp_of
from replog.recipes import Job
from tests.simulator.checkers.linearizability import History
from tests.simulator.checkers.protocol import ProtocolChecker
from tests.simulator.checkers.violations import violation
from tests.simulator.host.host import Host
from tests.simulator.scheduler import Scheduler

from .service import Leased


@attrs.define(eq=False)
class Attempt:
    """One attempt to hold a lock or a job, as the checker sees it.

    Attributes:
        id: The owner of the lock, or the taker of the job.
        is_lost_at: Returns what ``is_lost`` would tell the application at a true time.
        sent_s, slot: When the last answered command was sent, in true time, and the slot in which it ran.
    """

    id: str
    is_lost_at: Callable[[float], bool]
    sent_s: float = 0.0
    slot: int = 0


class LeaseChecker:
    """Checks mutual exclusion while the simulation runs, and the replicated state when attempts have ended."""

    def __init__(
        self, scheduler: Scheduler, protocol: ProtocolChecker, history: History, hosts: Iterable[Host]
    ) -> None:
        self._scheduler = scheduler
        self._protocol = protocol
        self._history = history
        self._hosts = list(hosts)
        self._inside: dict[Attempt, str] = {}
        """The attempts that are in their blocks, with the lock or job. One whose process has crashed stays here."""
        self._given_back: set[str] = set()
        self._finished: set[str] = set()
        self.jobs_ahead: dict[str, int] = {}
        """The ids of the jobs that were taken ahead and have not had their turn, by taker. A crash leaves them here."""

    # --- mutual exclusion ---

    def on_entered(self, attempt: Attempt, resource: str) -> None:
        self._inside[attempt] = resource
        self.check_exclusion(attempt)

    def on_left(self, attempt: Attempt) -> None:
        del self._inside[attempt]

    def check_exclusion(self, attempt: Attempt) -> None:
        """Check that no other attempt is in a block for the same lock or job, while both trust their leases."""
        if (resource := self._inside.get(attempt)) is None or not self._trusts(attempt):
            return
        for other, held in self._inside.items():
            if other is not attempt and held == resource and self._trusts(other):
                raise violation("one holder", f"{attempt.id} and {other.id} both believe that they hold {resource}")
        self._check_expiry(attempt, resource)

    def _check_expiry(self, attempt: Attempt, resource: str) -> None:
        """Check that an attempt would give its lease up before the cluster does, if its process were paused now."""
        if (leader := self._current_leader()) is None:
            return
        ends = [claim.expires for (_, owner), claim in rows_of(leader, Leased._locks._claims) if owner == attempt.id]
        ends += [
            job.until
            for _, job in rows_of(leader, Leased._jobs._jobs)
            if job.taker == attempt.id and job.state == "taken"
        ]
        for end in ends:
            length_s = end.timestamp() - self._stamp_ms(attempt) / 1000
            if not attempt.is_lost_at(attempt.sent_s + length_s):
                raise violation("one holder", f"{attempt.id} would trust its lease on {resource} after it has expired")

    def _stamp_ms(self, attempt: Attempt) -> int:
        return stamp_of(self._protocol.chosen[Slot(attempt.slot)])

    def _trusts(self, attempt: Attempt) -> bool:
        """Return whether an attempt believes that it has its lease.

        Log time jumps when the nodes' clocks do, and no client can notice that. So the attempt is asked as if at least
        as much time had passed since its last command as has passed in the log.
        """
        passed_ms = self._protocol.stamp_ms - self._stamp_ms(attempt)
        return not attempt.is_lost_at(max(self._scheduler.now_s, attempt.sent_s + passed_ms / 1000))

    # --- the replicated state ---

    def on_finished(self, resource: str) -> None:
        """Record that a block has done all its work."""
        self._finished.add(resource)

    def on_given_back(self, attempt: Attempt) -> None:
        """Check that an attempt which has nothing more to send has left nothing behind."""
        self._given_back.add(attempt.id)
        self.check_state()

    def check_state(self) -> None:
        """Check the leader's state, if it has everything that a client has seen."""
        if (leader := self._current_leader()) is None:
            return
        jobs: dict[int, Job] = dict(rows_of(leader, Leased._jobs._jobs))
        traces = {owner: f"a claim on the lock {name}" for (name, owner), _ in rows_of(leader, Leased._locks._claims)}
        traces |= {taker: "its row as an idle worker" for taker, _ in rows_of(leader, Leased._jobs._idle._since)}
        traces |= {job.taker: f"job {job.id} taken" for job in jobs.values() if job.state == "taken"}
        for id in sorted(self._given_back & traces.keys()):
            raise violation("nothing left behind", f"{id} has ended, but has left {traces[id]}")
        for _, last_id in rows_of(leader, Leased._jobs._last_id):
            for number in range(1, last_id + 1):
                if number not in jobs and f"job {number}" not in self._finished:
                    raise violation("no job is lost", f"job {number} is gone, but no worker has finished it")
        for number, unstarted in Counter(self.jobs_ahead.values()).items():
            if (job := jobs.get(number)) and job.failures > job.attempt - unstarted:
                raise violation("no job dies unstarted", f"{job} has lost an attempt by being taken ahead")

    def unfinished_jobs(self) -> list[Job] | None:
        """Return the jobs that are neither done nor dead, or None if no leader has a current state."""
        if (leader := self._current_leader()) is None:
            return None
        return [job for _, job in rows_of(leader, Leased._jobs._jobs) if job.state != "dead"]

    def _current_leader(self) -> Host | None:
        leaders = (host for host in self._hosts if host.is_leading)
        return next((host for host in leaders if host.applied_through >= self._history.floor[0]), None)


def rows_of(host: Host, table: Any) -> Iterator[tuple[Any, Any]]:
    return (table.decode_change(*row) for row in host.store.scan(*scan_range(table.watch_prefix, None, None)))
