"""``LeaseClients``: the processes of one simulation that hold locks and work on jobs, and their faults."""

from collections import Counter
from collections.abc import Callable, Collection
from functools import partial
from typing import ClassVar, Final

import attrs

from replog.paxos.ballot import NodeId
from replog.paxos.membership import Membership
from tests.simulator.checkers.linearizability import History
from tests.simulator.checkers.protocol import ProtocolChecker
from tests.simulator.checkers.violations import violation
from tests.simulator.clients.client import ClientParameters
from tests.simulator.host.host import Host
from tests.simulator.scheduler import Scheduler
from tests.simulator.swarm import SwarmParameters

from .checker import LeaseChecker
from .process import Process
from .programs import Program
from .service import LEASE, Leased, LongLease, OldKinds

FIRST_NUMBER: Final = 100
"""The number of the first process. The other simulated clients have lower ones."""
HEALTHY_CLUSTER_S: Final = 1.5
"""How long the processes go on failing after the cluster is healed. A failing cluster grants few leases."""
DRAIN_LIMIT_S: Final = 40.0
"""The virtual time in which a healed cluster's workers must finish all jobs, or move them to the dead-letter list."""
_DRAIN_CHECK_S: Final = 0.1
_SLOW_REPLY_S: Final = LEASE.total_seconds() / 2
"""With a longer round trip, a grant and the next command do not fit into one lease."""
_SLOW_TOTAL_S: Final = 5.0
"""How long the processes must have waited for slow replies in all. One stalled connection causes less."""


class LeaseClients:
    """Two or three processes, each with workers and a lock holder. They pause, crash and restart until the faults end.

    Attributes:
        count: The faults and outcomes, by kind.
        are_callers_idle: Returns whether the other simulated clients have no call pending, which could push a job.
    """

    _checker_class: ClassVar[type[LeaseChecker]] = LeaseChecker
    drain_limit_s: ClassVar[float] = DRAIN_LIMIT_S

    def __init__(
        self,
        scheduler: Scheduler,
        hosts: dict[NodeId, Host],
        protocol: ProtocolChecker,
        history: History,
        parameters: ClientParameters,
    ) -> None:
        self.count: Counter[str] = Counter()
        self._scheduler = scheduler
        self._hosts = hosts
        self._history = history
        self._parameters = parameters
        self._random = random = scheduler.stream("leases")
        self._checker = self._checker_class(scheduler, protocol, history, hosts.values())
        self._running: dict[Process, tuple[list[Program], list[Program]]] = {}
        """The live processes, each with its workers and its holders."""
        self._next_number = FIRST_NUMBER
        self._mean_gap_s = random.choice((0.3, 1.0, 5.0))
        self._fault_in_flight_rate = random.choice((0.0, 0.05, 0.2))
        self._is_healed = self._are_workers_stopped = False
        self.are_callers_idle: Callable[[], bool] = lambda: True
        self._queues = [Leased._jobs, OldKinds._jobs, LongLease._jobs]

    @classmethod
    def adapt(cls, drawn: SwarmParameters) -> SwarmParameters:
        """Leave most of a simulation's events to the leases."""
        return drawn._replace(clients=attrs.evolve(drawn.clients, think_s=0.3, burst_max=1, reader_rate=0.0))

    def start(self) -> None:
        for _ in range(self._random.randint(2, 3)):
            self._start_process()
        self._schedule_fault()

    def _start_process(self) -> None:
        number, self._next_number = self._next_number, self._next_number + 1
        random = self._scheduler.stream(f"lease process {number}")
        process = Process(number, self._scheduler, self._hosts, self._history, self._parameters, random, self.count)
        process.on_sent = partial(self._on_sent, process)
        process.crash = partial(self._restart, process)
        self._running[process] = self._start_programs(process)
        if self._is_healed:
            self._calm(process)

    def _start_programs(self, process: Process) -> tuple[list[Program], list[Program]]:
        holder, *workers = (Program(process, self._checker) for _ in range(1 + process.random.choice((1, 1, 2, 3))))
        queue = process.random.choice(self._queues)
        for worker in workers:
            worker.work(queue)
        holder.hold_locks()
        return workers, [holder]

    # --- faults ---

    def _schedule_fault(self) -> None:
        def inject() -> None:
            if not self._is_healed:
                self._inject(self._random.choice(list(self._running)))
                self._schedule_fault()

        self._scheduler.after(self._random.expovariate(1 / self._mean_gap_s), inject)

    def _on_sent(self, process: Process) -> None:
        """Aim some faults at the time between a command and its reply."""
        if self._random.random() < self._fault_in_flight_rate:
            self._scheduler.after(0.0, self._inject, process)

    def _inject(self, process: Process) -> None:
        if self._is_healed or process not in self._running:
            return
        if self._random.random() < 0.75:
            self.count["holder_paused"] += 1
            process.pause(LEASE.total_seconds() * self._random.choice((0.5, 0.5, 2.0)) * self._random.random())
        else:
            self.count["holder_killed"] += 1
            self._restart(process)

    def _restart(self, process: Process) -> None:
        process.kill()
        del self._running[process]
        self._start_process()

    # --- after the faults ---

    def heal(self, membership: Membership, up: Collection[NodeId]) -> None:
        """Handle the end of the cluster's faults. Those of the processes end ``HEALTHY_CLUSTER_S`` later."""
        for process in self._running:
            process.io_loop.refresh_endpoints(membership, up)
        self._scheduler.after(HEALTHY_CLUSTER_S, self._end_faults)

    def _end_faults(self) -> None:
        """Let each holder finish its attempt, and stop the workers once no job is left."""
        self._is_healed = True
        for process in self._running:
            self._calm(process)
        self._stop_workers_when_drained()

    def _calm(self, process: Process) -> None:
        (workers, holders) = self._running[process]
        process.timeout_s = 10.0
        for holder in holders:
            holder.cancel_rate = 0.0
            holder.is_stopped = True
        for worker in workers:
            worker.cancel_rate = 0.0
            worker.is_stopped = self._are_workers_stopped

    def _stop_workers_when_drained(self) -> None:
        if self._is_drained():
            self._are_workers_stopped = True
            for workers, _ in self._running.values():
                for worker in workers:
                    worker.stop_worker()
        else:
            self._scheduler.after(_DRAIN_CHECK_S, self._stop_workers_when_drained)

    def _is_drained(self) -> bool:
        return self._checker.unfinished_jobs() == []

    def is_done(self) -> bool:
        """Return whether every task of the live processes has ended."""
        return not any(process.tasks for process in self._running)

    def is_cluster_too_slow(self) -> bool:
        """Return whether the replies in the second half of ``DRAIN_LIMIT_S`` have come too late for a lease.

        Only replies count, so this does not excuse a cluster that refuses commands or does not answer.
        """
        since_s = self._scheduler.now_s - self.drain_limit_s / 2
        recent = (took_s for one in self._running for at_s, took_s in one.round_trips if at_s >= since_s)
        return sum(took_s for took_s in recent if took_s > _SLOW_REPLY_S) >= _SLOW_TOTAL_S

    def speed_up(self) -> None:
        """Stop breaking and stalling the clients' connections."""
        self._parameters.links.break_rate = self._parameters.links.stall_rate = 0.0

    def check_done(self) -> None:
        """Check that no job and no waiter has starved."""
        if jobs := [] if self.is_done() else self._checker.unfinished_jobs():
            raise violation("no job starves", f"long after the faults ended, {jobs[0]} is neither done nor dead")
        if numbers := [process.number for process in self._running if process.tasks]:
            raise violation("progress", f"long after the faults ended, processes {numbers} still wait for a lease")

    def check_final_state(self) -> None:
        """Check that no command has run late and left something behind."""
        self._checker.check_state()
