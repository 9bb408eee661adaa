"""``SoleLeader`` runs a sandbox's batches as a leader does, and takes each as chosen at once."""

from collections.abc import Callable

from replog.apply.ahead.run_ahead import Proposal, RunAhead
from replog.apply.applier import Applier
from replog.apply.deploys.logged_code import LOGGED_CODE_KEY
from replog.apply.deploys.versions import LOGGED_RESULTS
from replog.apply.execution.command_loop import Outcome
from replog.apply.execution.read_runner import ReadRunner
from replog.apply.execution.time_slice import never
from replog.paxos.ballot import BALLOT_ZERO
from replog.paxos.values import Batch, encode_value


class SoleLeader:
    """Leads the cluster of one applier."""

    def __init__(self, applier: Applier) -> None:
        self._applier = applier
        self._ahead: RunAhead | None = None

    def lead(self, batch: Batch, after_timer: Callable[[], None] = lambda: None) -> tuple[Proposal, list[Outcome]]:
        """Run a batch and store it. Return its slots with the submissions that were cut, and its outcomes.

        The batch runs to its end even if ``after_timer`` raises, so that a sandbox stays usable after a violation.
        """
        applier = self._applier
        applier.raise_failure()
        if not (applier.has_timeline and applier.versions.cluster >= LOGGED_RESULTS):  # the batch founds the cluster
            value = encode_value(batch)
            return Proposal([value], []), applier.apply(applier.next_slot, value)
        if self._ahead is None or self._ahead.next_slot != applier.next_slot:
            self._ahead = RunAhead(applier, BALLOT_ZERO)
        ahead = self._ahead
        timers = ahead.executor.runner.timer_runner
        fired = timers.fired
        ahead.begin(batch)
        try:
            while (proposal := ahead.run(lambda: True)) is None:  # the shortest time slice ends after each timer
                if timers.fired > fired:
                    fired = timers.fired
                    after_timer()
        finally:
            if ahead.executor.failure is None:
                if not ahead.unchosen:
                    ahead.run(never)
                outcomes = ahead.choose_oldest()
            else:  # refuse further batches, because an interrupted command may still run on the apply thread
                applier.executor.failure = ahead.executor.failure
        return proposal, outcomes

    def log_code(self) -> None:
        """Record that this code has led, even if it has run no batch. A node does that as soon as it starts."""
        applier = self._applier
        if applier.has_logged_code and applier.code_fit.is_due:
            applier.executor.store.put_record(LOGGED_CODE_KEY, applier.code.own_record())

    def adopt_indexes(self) -> None:
        """Record this code's indexes as its first batch would, but fire no timer and take no slot."""
        applier = self._applier
        gate = applier.executor.gate
        gate.wrong_indexes = applier.upkeep.request_rebuilds()
        gate.adopt_indexes()
        applier.versions = gate.versions
        self._ahead = None

    def violations(self) -> list[str]:
        """Check the invariants. Inside a batch, they see what it has written so far."""
        if self._ahead is None or self._ahead.executor.steps is None:
            return self._applier.violations()
        executor = self._ahead.executor
        loop = executor.loop
        reads = ReadRunner(executor.store, loop.methods, loop.caches.fork(), loop.call, has_long_queries=False)
        reads.decimal_settings = loop.machine._replog_decimal
        return loop.caches.isolated(reads.violations)(loop.machine)
