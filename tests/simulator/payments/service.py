"""``Payments``: authorise, capture and ship, with a refund if one of the three steps dies."""

from collections.abc import Iterator
from datetime import timedelta
from typing import Any, Final, Literal

import attrs

from replog.recipes import Job, Queue
from replog.service.calls.methods import command, invariant, query
from replog.service.service import Service
from replog.service.tables.table import Table
from tests.simulator.leases.service import LEASE

Step = Literal["authorise", "capture", "ship", "refund"]
STEPS: Final[tuple[Step, ...]] = ("authorise", "capture", "ship", "refund")
OPEN_PAYMENTS_MAX: Final = 4
_SETTINGS: Final[dict[str, Any]] = {
    "lease": LEASE,
    "attempts_max": 2,
    "backoff": timedelta(seconds=0.05),
    "time_limit": timedelta(seconds=1),
}


@attrs.frozen
class Payment:
    """A payment, which waits for the job of one step or has ended.

    Attributes:
        handled: The step and the result of each handler that has run. The result of ``on_dead`` is ``"dead"``.
    """

    state: Literal[Step, "paid", "refunded"]
    handled: tuple[tuple[Step, str], ...] = ()


class Payments(Service):
    """The underscores keep the simulated clients away from the queues, so that only workers end jobs."""

    payments = Table[int, Payment]()
    broken = Table[Step, None]()
    """The steps whose handlers raise an exception after their writes."""
    _authorise = Queue[int, str](**_SETTINGS)
    _capture = Queue[int, str](**_SETTINGS)
    _ship = Queue[int, str](**_SETTINGS)
    _refund = Queue[int, str](**_SETTINGS)

    @command
    def pay(self) -> None:
        """Start as many payments as the workers can take."""
        for _ in range(OPEN_PAYMENTS_MAX - self.unfinished()):
            id = next(reversed(self.payments), 0) + 1
            self.payments[id] = Payment("authorise")
            self._authorise.push(id)

    @command
    def toggle_handlers(self, step: Step) -> None:
        """Break the handlers of one step, or repair those that are broken."""
        if self.broken:
            self.broken.clear()
        else:
            self.broken[step] = None

    @command
    def requeue(self) -> None:
        """Do what an operator does about dead jobs."""
        for step in STEPS:
            queue_of(step).requeue_dead()

    @query
    def unfinished(self) -> int:
        """Return the number of jobs that are neither done nor dead."""
        return sum(count for step in STEPS for state, count in queue_of(step).counts().items() if state != "dead")

    @_authorise.on_done
    def authorised(self, job: Job[int], receipt: str) -> None:
        self._go_on(job, "authorise", receipt, "capture")

    @_capture.on_done
    def captured(self, job: Job[int], receipt: str) -> None:
        self._go_on(job, "capture", receipt, "ship")

    @_ship.on_done
    def shipped(self, job: Job[int], receipt: str) -> None:
        self._go_on(job, "ship", receipt, "paid")

    @_refund.on_done
    def unwound(self, job: Job[int], outcome: str) -> None:
        self._go_on(job, "refund", outcome, "refunded" if outcome == "refunded" else "paid")

    @_authorise.on_dead
    @_capture.on_dead
    @_ship.on_dead
    def step_died(self, job: Job[int]) -> None:
        self._go_on(job, self.payments[job.value].state, "dead", "refund")

    def _go_on(self, job: Job[int], step: Any, result: str, state: Literal[Step, "paid", "refunded"]) -> None:
        """Record a handler's run. It has no guard against repeats, so the invariant would see one."""
        self.payments[job.value] = Payment(state, (*self.payments[job.value].handled, (step, result)))
        if state in STEPS:
            queue_of(state).push(job.value)
        if step in self.broken:
            raise RuntimeError(f"this text differs between replicas: {object()!r}")

    @invariant
    def each_payment_has_ended_or_has_one_job(self) -> Iterator[str]:
        jobs = [(job.value, step) for step in STEPS for job in queue_of(step)._jobs.values() if not job.is_handled]
        waiting = [(id, payment.state) for id, payment in self.payments.items() if payment.state in STEPS]
        if sorted(jobs) != waiting:
            yield f"the payments wait for {waiting}, and the jobs are {sorted(jobs)}"

    @invariant
    def on_dead_has_run_for_each_dead_step(self) -> Iterator[str]:
        for step in STEPS[:-1]:  # a dead refund has no handler, and needs an operator
            for job in queue_of(step)._jobs.values():
                if job.state == "dead" and not (job.is_handled or job.failed_handler):
                    yield f"no handler has run for the dead job {job.id} of {step}"

    @invariant
    def each_step_is_handled_once(self) -> Iterator[str]:
        for id, payment in self.payments.items():
            steps = [step for step, _ in payment.handled]
            if len(set(steps)) < len(steps) or payment.state in steps:
                yield f"payment {id} is {payment}"


def queue_of(step: str) -> Queue[int, str]:
    return getattr(Payments, f"_{step}")  # type: ignore[no-any-return]
