"""Mutants of timers and watches. Those without ``tests`` must be caught by the simulator."""

from .mutation import Change, Mutant

TIMERS = "apply/timers/timer_table.py"
HISTORY = "apply/change_feed.py"
WATCHERS = "node/clients/watchers.py"
WATCHES = "client/core/watches.py"
TIMER_TESTS = ("tests/unit/apply/test_timers.py", "tests/unit/node/driver/test_timer_ticks.py")
WATCH_TESTS = ("tests/unit/node/clients/test_watchers.py", "tests/unit/client/core/test_watches.py")


def _mutant(name: str, path: str, old: str, new: str, tests: tuple[str, ...] = ()) -> Mutant:
    return Mutant(name, 0, (Change(path, old, new),), tests=tests)


MUTANTS = (
    _mutant("a timer fires early", TIMERS, "at_ms > time_ms:", "at_ms > time_ms + 50:"),
    _mutant("a fired timer stays pending", TIMERS, "        self.write({name: None})\n", "", TIMER_TESTS),
    _mutant(
        "a cancelled timer fires",
        "apply/execution/command_loop.py",
        "        timers.write(writes)\n",
        "        timers.write({name: timer for name, timer in writes.items() if timer is not None})\n",
    ),
    _mutant(
        "a failed command schedules its timers",
        "apply/execution/state_access.py",
        "        self.timer_writes.clear()\n",
        "",
    ),
    _mutant(
        "a restart forgets the pending timers",
        TIMERS,
        "read_number(store, TIMER_COUNT_KEY)",
        "0",
    ),
    _mutant(
        "an idle leader proposes no tick",
        "node/driver/timer_ticks.py",
        " or not replica.is_idle_leader:",
        " or replica.is_idle_leader or due_ms:",
    ),
    _mutant(
        "a busy leader proposes further ticks",
        "node/driver/timer_ticks.py",
        "not replica.is_idle_leader:",
        "not replica.is_leading or replica.submissions_waiting:",
        TIMER_TESTS,
    ),
    _mutant(
        "a timer overtakes earlier ones that are not cached",
        TIMERS,
        "len(earliest) == self.count or (earliest and position < earliest[-1])",
        "True",
        TIMER_TESTS,
    ),
    _mutant(
        "timers work before the upgrade is finalized",
        "apply/execution/state_access.py",
        "if self.timers is None or not self.timers.is_enabled:",
        "if self.timers is None:",
        TIMER_TESTS,
    ),
    _mutant("a watch sorts its changes by key", HISTORY, "for index in sorted(found)]", "for index in found]"),
    _mutant(
        "a watch repeats the changes that it has sent",
        WATCHERS,
        "        watcher.position = position\n",
        "",
    ),
    _mutant(
        "a watch resumes inside a snapshot",
        WATCHES,
        '(message.slot, message.digest) if message.is_complete else (0, b"")',
        "message.slot, message.digest",
    ),
    _mutant(
        "a watch resumes before its last batch",
        WATCHES,
        'watch.slot, watch.digest = (message.slot, message.digest) if message.is_complete else (0, b"")',
        "watch.slot, watch.digest = (watch.slot, watch.digest) if watch.digest else (message.slot, message.digest)",
    ),
    _mutant(
        "a watch takes its snapshot inside a slot",
        WATCHERS,
        "if not self._position.applier.is_inside_slot:",
        "if True:",
        WATCH_TESTS,
    ),
    _mutant(
        "a watch's slot advances inside a snapshot", WATCHES, "batch.slot if batch.is_complete else 0", "batch.slot"
    ),
    _mutant(
        "a watch's slot advances before its batch is taken",
        WATCHES,
        "        watch.batch = message\n",
        "        watch.batch, watch.current_slot = message, watch.slot\n",
    ),
    _mutant("a watch's slot ignores progress", WATCHES, "if digest and self.batch is None:", "if False:"),
    _mutant(
        "a watch of several tables misses one",
        WATCHERS,
        "select(shared, watcher.parts)",
        "select(shared, watcher.parts[1:])",
    ),
    _mutant(
        "a watch starts without a read index",
        WATCHERS,
        "if confirmation.slot is None or confirmation.slot > through:",
        "if False:",
        WATCH_TESTS,
    ),
    _mutant(
        "a watch accepts a position from another history",
        HISTORY,
        " or self._slots[slot][0] != after.digest:",
        ":",
        WATCH_TESTS,
    ),
    _mutant(
        "a watch misses the writes that were hashed into the digest in the middle of a slot",
        "apply/digest.py",
        "xxhash.xxh3_128_digest(self._folded + written)\n",
        "xxhash.xxh3_128_digest(self._folded + written)\n        self.writes.clear()\n",
        WATCH_TESTS,
    ),
    _mutant(
        "a watch delivers a state that is in doubt",
        WATCHERS,
        "if self._position.applier.is_in_doubt:",
        "if False:",
        WATCH_TESTS,
    ),
    _mutant(
        "followers hear of a watch only with the next heartbeat",
        "paxos/replica.py",
        "                self.has_heard_of_watchers |= message.is_watched\n",
        "",
        WATCH_TESTS,
    ),
    _mutant(
        "a watch history grows without a limit",
        HISTORY,
        "while self.history_bytes > self._bytes_max:",
        "while False:",
        WATCH_TESTS,
    ),
)
