"""Known bugs in running a batch once, named after the rules of docs/internals/running-once.md."""

from .mutation import Change, Mutant

APPLIER = "apply/applier.py"
PARTS = "apply/deltas/parts.py"
STORER = "apply/deltas/storer.py"
PROPOSER = "node/driver/batch_proposer.py"
HELD = "node/driver/held_replies.py"
READS = "node/clients/reads.py"
STATE = "apply/execution/state_access.py"
LOOP = "apply/execution/command_loop.py"
GUARD = "apply/execution/attributes.py"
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
            Change(PROPOSER, "slot != applier.applied_through + 1 or ", ""),
            Change(PROPOSER, "applier.begin_ahead(slot, ", "applier.begin_ahead(applier.next_slot, "),
        ),
    ),
    _mutant(
        "L5: a leader does not compare the chosen value with its own",
        PROPOSER,
        "if record.value != unchosen[0].value:",
        "if False:",
        43,
    ),
    _mutant("L5: a reply leaves before its slot is chosen", HELD, " and held[0][0] <= committed_through", ""),
    _mutant("L5: held replies survive a dropped slot", HELD, "self._held.clear()", "pass"),
    _mutant(
        "L5: a read of a slot that is not chosen is answered at once",
        READS,
        "if response.applied_through <= self._position.committed_through:",
        "if True:",
    ),
    _mutant("L5: a stale read sees a slot that is not chosen", READS, "(answer, is_committed=True)", "(answer)"),
    _mutant(
        "L5: an embedded stale read sees a slot that is not chosen",
        READS,
        "min_slot <= applier.applied_through <= applier.committed_through",
        "min_slot <= applier.applied_through",
    ),
    _mutant(
        "L5: a slot is flushed before it is chosen",
        "node/state_jobs/scheduler.py",
        "if self.set_aside() and not self.is_flush_withheld:",
        "if self.set_aside():",
    ),
    _mutant("L6: the parts of a broken delta are kept", PARTS, "        if not self.held:\n", "        if True:\n", 42),
    _mutant(
        "L6: a batch is committed with its first part", PROPOSER, "is_last=slot == last", "is_last=not self.unchosen"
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
        "if self._position.applier.cut_timers():",
        "if False:",
        tests=("tests/unit/node/driver/test_batch_proposer.py",),
    ),
    _mutant(
        "a batch that waits for a flush is no stall",
        "paxos/leader/leader_health.py",
        " or self.is_batch_blocked",
        "",
        46,
    ),
    _mutant(
        "a batch that the leader delays before it runs sets no timer", PROPOSER, "replica.batch_held_until_s or ", ""
    ),
    _mutant("U1: the switch raises no version", PROPOSER, "if not any(entries_in(batch, Switch)):", "if True:"),
)
