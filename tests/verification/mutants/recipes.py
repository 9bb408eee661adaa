"""Mutants of the state machines of ``Queue`` and ``Locks``."""

from .mutation import Change, Mutant

QUEUE, IDLE, LOCKS = "recipes/parts/queue.py", "recipes/parts/idle_workers.py", "recipes/parts/locks.py"
ISOLATION = "recipes/parts/isolation.py"
TESTS = ("tests/unit/recipes/test_queue.py", "tests/unit/recipes/test_parts.py")


def _mutant(name: str, path: str, old: str, new: str) -> Mutant:
    return Mutant(name, 0, (Change(path, old, new),), tests=TESTS[1:] if path == LOCKS else TESTS)


def _handler_mutant(name: str, path: str, old: str, new: str) -> Mutant:
    return Mutant(name, 0, (Change(path, old, new),), tests=("tests/unit/recipes/test_handlers.py",))


MUTANTS = (
    _mutant(
        "a released job stays first in line",
        QUEUE,
        "releases=releases, place=self._last_place(job)",
        "releases=releases",
    ),
    _mutant("a release never counts as a failure", QUEUE, "elif releases <= FREE_RELEASES:", "elif True:"),
    _mutant("new jobs always pass a released one", QUEUE, " and oldest.id <= last_id", ""),
    _mutant("a withdrawn job stays first in line", QUEUE, "self._last_place(job) if moves_back else None", "None"),
    _mutant(
        "a late worker reports on the next attempt",
        QUEUE,
        '(job.state, job.attempt) == ("taken", attempt)',
        'job.state == "taken"',
    ),
    _mutant(
        "a renewal shortens a job's lease",
        QUEUE,
        "max(job.until, self._lease_end(started))",
        "self._lease_end(started)",
    ),
    _mutant("a renewal starts the time limit again", QUEUE, "started = started or self.now", "started = self.now"),
    _mutant("a lease outlasts the time limit", QUEUE, "min(end, started + self._time_limit)", "end"),
    _mutant(
        "a dead job keeps its key",
        QUEUE,
        '(before in (None, "dead")) != (after in (None, "dead"))',
        "None in (before, after)",
    ),
    _mutant("a withdrawal revives a job whose key has passed on", QUEUE, "elif job.key is None:", "elif True:"),
    _mutant("a scan misses released jobs", QUEUE, ", self._in_state(_MOVED_BACK, start)", ""),
    _mutant("a job too large for a reply is accepted", QUEUE, "REPLY_BYTES_MAX - 16 * 1024", "REPLY_BYTES_MAX"),
    _mutant("workers are woken after the last job was taken", QUEUE, "self._idle.stop_waking()", "pass"),
    _mutant("a worker that leaves takes its wake-up along", QUEUE, "self._idle.on_ready(ready)", "pass"),
    _mutant(
        "a job wakes all idle workers", IDLE, "ready == 1 and self._wake(1)", "ready == 1 and self._wake(WOKEN_MAX)"
    ),
    _mutant("a second ready job wakes no worker", IDLE, "if not self._wake(1):", "if False:"),
    _mutant("a crashed idle worker holds up a job", IDLE, "if count and self._wake(count) == count:", "if False:"),
    _mutant("the row of a crashed idle worker stays", IDLE, "self.after(IDLE_MAX, self.remove, taker)", "pass"),
    _mutant(
        "a job gets a start time below cluster version 11",
        QUEUE,
        "self.now if has_cluster_version(JOB_TIME_LIMITS) else None",
        "self.now",
    ),
    _mutant(
        "a new argument with its default passes below cluster version 11",
        "recipes/parts/cluster_version_gate.py",
        "keyword in kwargs",
        "kwargs.get(keyword)",
    ),
    _mutant("a new node cannot go back to the earlier release", "recipes/job.py", '"started", ', ""),
    _mutant(
        "a handover does not wake the next waiter", LOCKS, 'waiting.expires, "granted"', 'waiting.expires, "waiting"'
    ),
    _mutant(
        "a handover writes a claim below cluster version 11", LOCKS, "successor.owner]).turn:", "successor.owner]):"
    ),
    _mutant("a waiter is told that it holds the lock", LOCKS, '"granted" if is_granted else "waiting"', '"granted"'),
    _mutant(
        "a withdrawal erases the failures of earlier attempts",
        QUEUE,
        'failures = job.failures\n        if job.state != "taken":  # the expiry has counted as a failure\n'
        "            failures -= 1\n",
        'failures = 0\n        if job.state != "taken":\n',
    ),
    _mutant(
        "a fence accepts any token of a held lock", LOCKS, "holder is None or holder.token != token", "holder is None"
    ),
    _handler_mutant(
        "withdraw revives a job after on_dead", QUEUE, 'update(taker="", is_handled=True)', "update(is_handled=True)"
    ),
    _handler_mutant("requeue revives a job after on_dead", QUEUE, "if job.is_handled:", "if False:"),
    _handler_mutant("requeue repeats a job whose handler failed", QUEUE, "if job.failed_handler:", "if False:"),
    _handler_mutant("a batch reaches a job that died later", QUEUE, "job._since_ms <= until_ms and ", ""),
    _handler_mutant("a failed handler keeps its writes", ISOLATION, "with savepoint():", "if True:"),
    _handler_mutant(
        "a handler's change in place fails the whole command",
        ISOLATION,
        "check_loans(frame)",
        "outer_loans |= frame.loans",
    ),
    _handler_mutant(
        "a row stores the class of an exception", QUEUE, '"an exception", job', "type(error).__name__, job"
    ),
)
