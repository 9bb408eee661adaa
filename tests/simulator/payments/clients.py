"""``PaymentClients``: the workers of the simulated payments. They have the faults of ``LeaseClients``."""

import math
from contextlib import suppress
from datetime import timedelta
from typing import Any, Final

from replog.recipes import DoNotRetry, Job, RetryAfter
from replog.recipes.clients.lease_machine import LeaseMachine, Outcome, Steps
from replog.recipes.clients.lease_requests import JobRequests
from tests.simulator.checkers.violations import violation
from tests.simulator.leases.checker import Attempt, LeaseChecker, rows_of
from tests.simulator.leases.clients import LeaseClients
from tests.simulator.leases.process import Process
from tests.simulator.leases.programs import Program

from .provider import Provider
from .service import STEPS, Payments, Step, queue_of

_FAILURES: Final = (
    ConnectionError("no answer"),
    RetryAfter(timedelta(seconds=0.1), is_failure=False),
    RetryAfter(timedelta(seconds=0.1)),
    DoNotRetry("declined"),
)
_FAILURE_RATE: Final = 0.1
"""The probability that a call fails before its effect, and again that it fails after its effect."""


class _Checker(LeaseChecker):
    """Compares the payments with the provider. The service's invariants check that an open payment has a job."""

    provider: Provider

    def check_state(self) -> None:
        if (leader := self._current_leader()) is None:
            return
        for id, payment in rows_of(leader, Payments.payments):
            if problem := self.provider.problem_with(id, payment):
                raise violation("paid or refunded once", f"payment {id} {problem}")
        for job in self.unfinished_jobs() or ():
            if job.state == "taken" and job.taker in self._given_back:
                raise violation("nothing left behind", f"{job.taker} has ended, but has left job {job.id} taken")

    def unfinished_jobs(self) -> list[Job] | None:
        if (leader := self._current_leader()) is None:
            return None
        return [job for step in STEPS for _, job in rows_of(leader, queue_of(step)._jobs) if job.state != "dead"]

    def outcomes(self) -> list[str]:
        """Return how each payment has ended. A call that its client gave up can start one after the workers stopped."""
        leader = self._current_leader()
        late = {job.value for job in self.unfinished_jobs() or ()}
        payments = () if leader is None else rows_of(leader, Payments.payments)
        outcomes = []
        for id, payment in payments:
            if id in late:
                outcomes.append("started_late")
            elif payment.state in STEPS:
                outcomes.append("needs_operator")
            else:
                outcomes.append(payment.state)
        return outcomes


class _Worker(Program):
    """The worker of one step. Its call can take effect after its lease has ended."""

    def __init__(self, process: Process, checker: _Checker, step: Step) -> None:
        super().__init__(process, checker)
        self._provider = checker.provider
        self._step = step

    def _run_job(self, machine: LeaseMachine, attempt: Attempt, requests: JobRequests) -> Steps[Outcome | Exception]:
        random = self._random
        key = requests.grant.id
        duration_s = random.choices((0.01, 0.6, math.inf), (20, 2, 1))[0]

        def call() -> str:
            return self._provider.perform(requests.value, self._step, key)

        def call_late() -> None:
            with suppress(DoNotRetry):
                call()

        if random.random() < _FAILURE_RATE:
            return random.choice(_FAILURES)
        if duration_s > 0.01:  # the request is on its way, whatever happens to the worker
            self._process.scheduler.after(3 * random.random(), call_late)
        with self._cancelled_after(2.0):
            outcome = yield from self._run_block(machine, attempt, f"{self._step} job {key}", duration_s)
        if outcome is not Outcome.FINISHED or machine.was_loss_seen:
            return outcome
        try:
            requests.set_result(call())
        except DoNotRetry as error:
            return error
        return random.choice(_FAILURES) if random.random() < _FAILURE_RATE else outcome


class PaymentClients(LeaseClients):
    """Two or three processes, each with one or two workers for every step."""

    _checker: _Checker
    _checker_class = _Checker

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._checker.provider = Provider()

    def _start_programs(self, process: Process) -> tuple[list[Program], list[Program]]:
        steps = [*STEPS] * process.random.choice((1, 1, 2))
        workers: list[Program] = [_Worker(process, self._checker, step) for step in steps]
        for worker, step in zip(workers, steps, strict=True):
            worker.work(queue_of(step))
        return workers, []

    def _is_drained(self) -> bool:
        return self.are_callers_idle() and super()._is_drained()

    def check_final_state(self) -> None:
        super().check_final_state()
        self.count.update(f"payment_{outcome}" for outcome in self._checker.outcomes())
