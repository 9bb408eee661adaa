"""Mutants of the client's side of locks and jobs. Each names the simulation or the tests that must catch it."""

from .mutation import Change, Mutant

MACHINE, REQUESTS = "recipes/clients/lease_machine.py", "recipes/clients/lease_requests.py"
SIMULATION = ("tests/unit/sim/test_leases.py",)
TASKS, THREADS = ("tests/unit/recipes/test_leases.py",), ("tests/unit/recipes/test_lease_threads.py",)


def _mutant(name: str, path: str, old: str, new: str, tests: tuple[str, ...] = SIMULATION) -> Mutant:
    return Mutant(name, 0, (Change(path, old, new),), tests=tests)


MUTANTS = (
    _mutant(
        "a lease counts from the reply to its renewal",
        MACHINE,
        "self._extend(sent_s, granted)",
        "self._extend(self._now_s(), granted)",
    ),
    _mutant(
        "a lease counts from the news of its grant",
        MACHINE,
        "self._extend(sent_s, answer)",
        "self._extend(self._now_s(), answer)",
    ),
    _mutant(
        "only the renewing task notices that a lease has run out",
        MACHINE,
        "self._is_lost or (self._outcome is None and now_s >= self.deadline_s)",
        "self._is_lost",
    ),
    _mutant(
        "a cancelled request for a lease is not given back",
        MACHINE,
        "self.is_owed = self._asks.count > 0",
        "self.is_owed = self.deadline_s < math.inf",
    ),
    _mutant(
        "an interrupted attempt to give a lease back is not continued",
        MACHINE,
        "            while receipt is None:\n",
        "            self.is_owed = False\n            while receipt is None:\n",
    ),
    _mutant(
        "a block that returns because its lease is lost is acknowledged",
        MACHINE,
        "outcome is Outcome.FINISHED and self.was_loss_seen",
        "False",
        TASKS,
    ),
    _mutant(
        "a job that cannot be decoded is given back without a failure",
        REQUESTS,
        'self._fail(f"the worker cannot decode the job: {summarize(error)}")',
        "self.give_back(Outcome.UNUSED)",
        TASKS,
    ),
    _mutant(
        "a waiter takes the short lease on its place for the full ttl",
        REQUESTS,
        "self._is_waiting and self._waiting_ttl < self._ttl",
        "False",
        TASKS,
    ),
    _mutant(
        "a job at its time limit is released without a failure",
        MACHINE,
        "outcome = Outcome.TIMED_OUT",
        "pass",
        THREADS,
    ),
    _mutant(
        "a refused acknowledgement counts as confirmed",
        MACHINE,
        "receipt or was_repeated",
        "True",
        TASKS,
    ),
    _mutant(
        "a task stops giving a lease back after a short time",
        "recipes/clients/lease_tasks.py",
        "start_at(self.now_s(), lambda: self._run(machine.give_back()))",
        "pass",
        TASKS,
    ),
    _mutant(
        "a thread stops giving a lease back after a short time",
        "recipes/clients/lease_threads.py",
        "_timers.add(_Timer(0.0, lambda: self._run(machine.give_back())))",
        "pass",
        THREADS,
    ),
    _mutant(
        "a repeated acknowledgement counts as confirmed after the lease",
        MACHINE,
        "self._closings.count > 1 and self._now_s() < self.deadline_s",
        "self._closings.count > 1",
        TASKS,
    ),
    _mutant(
        "a stop just before a wait is missed", "recipes/clients/lease_stop.py", "if self.is_set:", "if False:", TASKS
    ),
)
