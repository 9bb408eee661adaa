"""The simulated worker and lock holder. They use a ``LeaseMachine`` as ``Delivery`` and ``Lease`` do."""

import math
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from datetime import timedelta
from functools import partial
from typing import Any, Final

from replog.errors import OutcomeUnknown, Overloaded, SessionExpired, StorageFull, Unavailable
from replog.process.logger import Logger
from replog.recipes.clients.job_batcher import JobBatcher
from replog.recipes.clients.lease_machine import LeaseMachine, Outcome, Pause, Requests, Steps
from replog.recipes.clients.lease_requests import JobRequests, LockRequests, Worker
from replog.recipes.job import Grant
from replog.recipes.queue_interface import QueueInterface

from .checker import Attempt, LeaseChecker
from .process import Cancelled, Process, Task
from .service import LEASE, Leased

_LOSS_CHECK_S: Final = 0.05
"""How often a blocking block tests ``is_lost``."""
_WAITING_TTL: Final = timedelta(seconds=0.6)
LONG_TTL: Final = timedelta(minutes=10)
"""The ttl of the lock ``"long"``. A claim that is left behind on it stays until the end of the simulation."""
_LEASE_S: Final = LEASE.total_seconds()
_DURATIONS_S: Final = {"slow": 1.2 * _LEASE_S, "hangs": math.inf, "cancelled": math.inf}
_NOT_ACQUIRED: Final = (Cancelled, TimeoutError, Unavailable, Overloaded, StorageFull, OutcomeUnknown, SessionExpired)


class _CountingLogger(Logger):
    def __init__(self, count: Counter[str]) -> None:
        super().__init__(__name__)
        self._count = count

    def _emit(self, level: str, event: str, fields: dict[str, Any]) -> None:
        self._count[event] += 1


class Program:
    """One task of a process, which holds one lease after another.

    Attributes:
        cancel_rate: The probability that the program is cancelled at some time in each phase of a lease.
        is_stopped: Whether the program ends after its current lease.
    """

    def __init__(self, process: Process, checker: LeaseChecker) -> None:
        self._process = process
        self._checker = checker
        self._random = process.random
        self._log = _CountingLogger(process.count)
        self._task = Task(process)
        self.cancel_rate = self._random.choice((0.0, 0.1, 0.4))
        self.is_stopped = False
        self._is_idle = False
        """Whether the program waits for a job."""

    def hold_locks(self) -> None:
        self._task.start(self._hold_locks())

    def work(self, queue: Any) -> None:
        self._task.start(self._work(queue._replog_interface()))

    def stop_worker(self) -> None:
        """Do what ``Deliveries.stop`` does."""
        self.is_stopped = True
        self._process.after(0.0, lambda: self._task.cancel() if self._is_idle else None)

    def _hold_locks(self) -> Steps[None]:
        random = self._random
        while not self.is_stopped:
            if random.random() < 0.2:
                name = "long"
                ttl = LONG_TTL
                timeout_s = random.choice((0.0, 0.3, 1.0))
            else:
                name = "short"
                ttl = LEASE * random.choice((0.5, 1, 1, 1.5))
                timeout_s = random.choice((0.0, 0.3, math.inf, math.inf, math.inf))
            owner = self._new_id("holder")
            requests = LockRequests(
                Leased._locks, name, owner, ttl, "", may_wait=timeout_s > 0, waiting_ttl_max=_WAITING_TTL
            )
            machine, attempt = self._new_lease(owner, requests, has_result=False)
            outcome: Outcome | Exception = Outcome.UNUSED
            if (yield from self._acquire(machine, timeout_s)):
                self._process.count["lock_held"] += 1
                duration_s = random.choice((0.01, 0.05, 0.6 * _LEASE_S, 1.2 * _LEASE_S)) * (0.5 + random.random())
                outcome = yield from self._run_block(machine, attempt, f"the lock {name}", duration_s)
            yield from self._give_back(machine, attempt, outcome)
            yield Pause(self._process.now_s() + random.choice((0.01, 0.2)))

    def _work(self, queue: QueueInterface) -> Steps[None]:
        """Work as ``Deliveries`` does, with or without ``ahead``."""
        process = self._process
        count = self._random.choice((0, 1, 2))
        batcher = process.batchers.setdefault(queue.name, JobBatcher(queue, process.now_s))
        batcher.worker_count += 1
        worker = Worker(f"process {process.number}", batcher)
        sent_s = 0.0
        taken: dict[str, Grant | None] = {}
        while taken or not self.is_stopped:
            taker = next(iter(taken), None) or self._new_id("worker")
            requests = JobRequests(queue, worker, taker, self._log)
            machine, attempt = self._new_lease(taker, requests, has_result=True)
            if taker in taken:
                process.count["job_taken_ahead"] += 1
                self._checker.jobs_ahead.pop(taker, None)
                machine.on_asked(sent_s, partial(requests.read_grant, taken.pop(taker)))
            outcome: Outcome | Exception = Outcome.UNUSED
            self._is_idle = True
            is_granted = not self.is_stopped and (yield from self._acquire(machine, math.inf))
            self._is_idle = False
            if is_granted and not machine.is_lost:
                attempt.sent_s, attempt.slot = process.replies[taker]
                outcome = yield from self._run_job(machine, attempt, requests)
            if is_taking := not taken:
                requests.take_ahead([self._new_id("worker") for _ in range(count)])
                sent_s = process.now_s()
            yield from self._give_back(machine, attempt, outcome)
            if is_taking:
                taken = dict(requests.end_taking_ahead())
                self._checker.jobs_ahead |= {one: grant.id for one, grant in taken.items() if grant is not None}

    def _run_job(self, machine: LeaseMachine, attempt: Attempt, requests: JobRequests) -> Steps[Outcome | Exception]:
        id = requests.grant.id
        kind = requests.value
        if kind == "crashes":
            self._process.count["job_crashes"] += 1
            self._process.crash()
            yield Pause(math.inf)
        duration_s = _DURATIONS_S.get(kind, 0.01)
        # Below cluster version 11, only the worker's own timeout ends a job that hangs.
        timeout_s = 0.05 if kind == "cancelled" else 4 * _LEASE_S
        with self._cancelled_after(timeout_s):
            outcome = yield from self._run_block(machine, attempt, f"job {id}", duration_s)
        self._process.count[f"job_{kind}"] += 1
        if kind == "raises":
            return ConnectionError("the job has raised an exception")
        return outcome

    def _new_id(self, role: str) -> str:
        return f"{role} {self._process.number}.{self._process.new_serial()}"

    def _new_lease(self, id: str, requests: Requests, *, has_result: bool) -> tuple[LeaseMachine, Attempt]:
        machine = LeaseMachine(requests, self._process.now_s, self._log, has_result=has_result)
        attempt = Attempt(id, lambda true_s: machine.is_lost_at(self._process.clock_at(true_s)))
        self._task.on_reply = self._recorder(attempt)
        return machine, attempt

    def _recorder(self, attempt: Attempt) -> Callable[[float, int], None]:
        def record(sent_s: float, slot: int) -> None:
            attempt.sent_s = sent_s
            attempt.slot = slot
            self._process.after(0.0, self._checker.check_exclusion, attempt)  # once the machine has the reply

        return record

    def _acquire(self, machine: LeaseMachine, timeout_s: float) -> Steps[bool]:
        try:
            with self._maybe_cancelled():
                return (yield from machine.acquire(timeout_s))
        except _NOT_ACQUIRED:
            return False
        except ValueError as error:
            if "too short" not in str(error):
                raise
            self._process.count["lease_too_short"] += 1
            return False

    def _run_block(self, machine: LeaseMachine, attempt: Attempt, resource: str, duration_s: float) -> Steps[Outcome]:
        process = self._process
        renewer = Task(process)

        def renew() -> Steps[None]:
            yield from machine.renew()
            process.count["lease_lost"] += 1
            if not process.is_blocking:
                process.after(0.0, lambda: self._task.cancel() if is_inside else None)

        process.trace(f"enters the block of {resource} as {attempt.id}")
        self._checker.on_entered(attempt, resource)
        is_inside = True
        end_s = process.now_s() + duration_s
        renewer.on_reply = self._task.on_reply
        renewer.start(renew())
        outcome = Outcome.INTERRUPTED
        with suppress(Cancelled), self._maybe_cancelled():
            while process.now_s() < end_s:
                if process.is_blocking and machine.is_lost:
                    break  # a thread can only return early
                yield Pause(min(end_s, process.now_s() + _LOSS_CHECK_S) if process.is_blocking else end_s)
            else:
                self._checker.on_finished(resource)
            outcome = Outcome.FINISHED
        is_inside = False
        renewer.cancel()
        self._checker.on_left(attempt)
        return outcome

    def _give_back(self, machine: LeaseMachine, attempt: Attempt, outcome: Outcome | Exception) -> Steps[None]:
        def finish() -> Steps[None]:
            yield from machine.give_back()
            self._checker.on_given_back(attempt)

        self._process.trace(f"ends the lease of {attempt.id}: {outcome!r}")
        machine.end(outcome)
        with suppress(Cancelled), self._maybe_cancelled():
            yield from machine.give_back(machine.waits_until_s())
        self._process.count["lease_given_back_late"] += machine.is_owed
        Task(self._process).start(finish())

    def _maybe_cancelled(self) -> AbstractContextManager[None]:
        random = self._random
        delay_s = random.choice((0.002, 0.05, 1.0)) * random.random()
        return self._cancelled_after(delay_s if random.random() < self.cancel_rate else math.inf)

    @contextmanager
    def _cancelled_after(self, delay_s: float) -> Iterator[None]:
        def cancel() -> None:
            if is_inside:
                self._process.count["lease_cancelled"] += 1
                self._task.cancel()

        is_inside = True
        self._process.after(delay_s, cancel)
        try:
            yield
        finally:
            is_inside = False
