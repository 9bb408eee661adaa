"""Known bugs in running a batch once, named after the rules of docs/internals/running-once.md."""

from .mutation import Change, Mutant

APPLIER = "apply/applier.py"
PARTS = "apply/deltas/parts.py"
STORER = "apply/deltas/storer.py"
PROPOSER = "node/driver/batch_proposer.py"
AHEAD = "apply/ahead/run_ahead.py"
OVERLAY = "apply/ahead/overlay.py"
PROPOSER_TESTS = ("tests/unit/node/driver/test_batch_proposer.py",)
STATE = "apply/execution/state_access.py"
LOOP = "apply/execution/command_loop.py"
GUARD = "apply/checks/attributes.py"
CACHE_TESTS = ("tests/unit/apply/test_attributes.py",)
VARIABLE_TESTS = ("tests/unit/apply/test_process_variables.py",)


def _mutant(name: str, path: str, old: str, new: str, pitfall: int = 0, tests: tuple[str, ...] = ()) -> Mutant:
    return Mutant(name, pitfall, (Change(path, old, new),), tests=tests)


MUTANTS = (
    _mutant("L2: a follower does not follow a delta's timers", STORER, "self._timers.follow(delta.records)", "pass"),
    _mutant("L3: a delta is stored on any base", APPLIER, " or joined.base != self.last_batch", "", 41),
    _mutant("L3: the last batch is not flushed", APPLIER, "write_last_batch(self._store, self.last_batch)", "pass"),
    _mutant(
        "L3: a node that is short of memory skips a delta",
        "apply/deltas/delta.py",
        "if _INVALID_DATA.match(str(error)):",
        "if True:",
        tests=("tests/unit/apply/test_deltas.py",),
    ),
    Mutant(
        "L4: a new leader runs a batch before it has applied its log",
        44,
        (
            Change(PROPOSER, "return slot == applier.applied_through + 1", "return True"),
            Change(PROPOSER, "(ballot, slot) == (ahead.ballot, ahead.next_slot)", "ballot == ahead.ballot"),
        ),
    ),
    _mutant(
        "L5: a leader does not compare the chosen value with its own",
        PROPOSER,
        "if not ahead.is_awaited(record.value):",
        "if False:",
        43,
    ),
    _mutant(
        "L5: a leader stores its batch before it is chosen",
        PROPOSER,
        "(proposal.values, proposal.rest)\n",
        "(proposal.values, proposal.rest)\n            self._running.choose_oldest()\n",
    ),
    _mutant(
        "L5: a batch writes its rows to the store",
        OVERLAY,
        "            self.write = self._newer.rows.update\n",
        "            self.write = self._store.write\n",
    ),
    _mutant("L5: a batch changes the chosen sessions", "apply/executor.py", "self.sessions.copy()", "self.sessions"),
    _mutant(
        "L5: the overlay forgets a batch that is not stored yet",
        OVERLAY,
        "if self._older.last_slot <= stored_through:",
        "if True:",
        tests=("tests/unit/apply/test_overlay.py",),
    ),
    _mutant(
        "L5: a query sees the cache of an unchosen command",
        AHEAD,
        "self.executor.loop.caches.isolated(self.executor.run)",
        "self.executor.run",
        tests=CACHE_TESTS,
    ),
    _mutant(
        "L5: unchosen keys do not count on a nearly full disk",
        "node/state_jobs/scheduler.py",
        " + unchosen_keys",
        "",
        tests=PROPOSER_TESTS,
    ),
    _mutant("L6: the parts of a broken delta are kept", PARTS, "        if not self.held:\n", "        if True:\n", 42),
    _mutant(
        "L6: a batch is committed with its first part",
        AHEAD,
        "if self.awaited_slot < oldest.batch.name.slot + len(oldest.values):",
        "if False:",
    ),
    _mutant("D1: a leader does not check its code", PROPOSER, "applier.check_code()", "pass", 45),
    _mutant(
        "D5: a cache keeps the writes of a rejected command",
        STATE,
        "        self.forget()\n        self._report_undo()\n",
        "        self.forget()\n",
        tests=CACHE_TESTS,
    ),
    _mutant(
        "D5: a cache keeps the writes of an undone block",
        STATE,
        "        self._report_undo()\n        return undone",
        "        return undone",
        tests=CACHE_TESTS,
    ),
    _mutant(
        "D5: a cache keeps the writes of a failed command",
        LOOP,
        "self.caches.are_stale |= self.state.versions.cluster >= LOGGED_RESULTS",
        "pass",
        tests=CACHE_TESTS,
    ),
    _mutant(
        "D5: the command after an undone block finds a stale cache",
        LOOP,
        "self.needs_cleanup |= self.caches.are_stale",
        "pass",
        tests=CACHE_TESTS,
    ),
    _mutant(
        "D5: a command may advance an iterator of its class body",
        GUARD,
        " or has_iterators",
        "",
        tests=VARIABLE_TESTS,
    ),
    _mutant(
        "D5: a command may invalidate a variable of its module",
        GUARD,
        "(isinstance(owner, type) and _watch_module(owner)) or ",
        "",
        tests=VARIABLE_TESTS,
    ),
    _mutant(
        "L6: due timers use up the clients' time",
        PROPOSER,
        "if self._running.cut_timers():",
        "if False:",
        tests=PROPOSER_TESTS,
    ),
    _mutant(
        "a batch that waits for a flush is no stall",
        "paxos/leader/leader_health.py",
        " or self.is_batch_blocked",
        "",
        46,
    ),
    _mutant(
        "a batch that the leader delays before it runs sets no timer",
        PROPOSER,
        "= replica.batch_held_until_s",
        "= None",
    ),
    _mutant(
        "U1: the switch raises no version", PROPOSER, "if not any(entries_in(batch.submissions, Switch)):", "if True:"
    ),
)
