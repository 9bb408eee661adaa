"""Mutants of schedules, failed timers, work on a full disk, and ids after a restore."""

from .mutation import Change, Mutant

FULL_DISK = ("tests/unit/recipes/test_full_disk.py",)
RESTORED = ("tests/unit/recipes/test_restored_ids.py",)
FAILED = ("tests/unit/service/test_failed_timers.py",)
PARKED = ("tests/unit/service/test_parked_timers.py",)
EXPIRY = ("tests/unit/recipes/test_expiry_and_scans.py",)
CRON_TESTS = ("tests/unit/recipes/test_cron.py",)
SCHEDULE_TESTS = ("tests/unit/recipes/test_schedules.py",)
ZONE_TESTS = ("tests/unit/service/test_time_zones.py",)
CRON, SCHEDULES, ZONES = "recipes/parts/cron.py", "recipes/parts/schedules.py", "service/values/time_zones.py"
RUNNER = "apply/timers/timer_runner.py"
ESTIMATE, GUARD = "apply/execution/space_estimate.py", "node/state_jobs/space_guard.py"


def _mutant(name: str, path: str, old: str, new: str, tests: tuple[str, ...]) -> Mutant:
    return Mutant(name, 0, (Change(path, old, new),), tests=tests)


MUTANTS = (
    _mutant(
        "a repeated time is due twice",
        CRON,
        "else zone.latest_local_s(time_s)",
        "else time_s + period.offset_s",
        CRON_TESTS,
    ),
    _mutant(
        "a skipped time is due before the clock jumps",
        CRON,
        "max(local_s - period.offset_s, period.start_s)",
        "(local_s - period.offset_s)",
        CRON_TESTS,
    ),
    _mutant("an hourly schedule pauses in a repeated hour", CRON, "len(self._hours) == 24", "False", CRON_TESTS),
    _mutant(
        "a day must match both of its fields",
        CRON,
        "else (is_day or is_weekday)",
        "else (is_day and is_weekday)",
        CRON_TESTS,
    ),
    _mutant(
        "a zone keeps its last listed offset for ever",
        ZONES,
        "self._rule is None or end_s < _FOREVER_S",
        "True",
        ZONE_TESTS,
    ),
    _mutant(
        "an old slot stores a zone from its node's files", ZONES, "running.get(None) is not None", "False", ZONE_TESTS
    ),
    _mutant(
        "each missed time gives a job",
        SCHEDULES,
        "next_after(self.now, rules)",
        "next_after(getattr(self._cron_schedules.get(name), 'due', self.now), rules)",
        SCHEDULE_TESTS,
    ),
    _mutant("repeating a schedule pushes a job", SCHEDULES, " or row.due > self.now", "", SCHEDULE_TESTS),
    _mutant(
        "repeating a schedule drops an overdue job", SCHEDULES, "self._push_scheduled(name)", "pass", SCHEDULE_TESTS
    ),
    _mutant(
        "a schedule is removed below cluster version 11",
        SCHEDULES,
        "    @added_in(SCHEDULES)\n    def unschedule",
        "    def unschedule",
        SCHEDULE_TESTS,
    ),
    _mutant("a timer's rejection leaves no trace", "service/service.py", "if is_timer and", "if False and", FAILED),
    _mutant(
        "a timer's rejection is a failure below cluster version 11",
        "service/service.py",
        "if is_timer and state.versions.cluster >= RECORDED_TIMER_FAILURES:",
        "if is_timer:",
        FAILED,
    ),
    _mutant(
        "a failed timer's arguments are logged",
        RUNNER,
        "self._hooks.method_name(timer.payload)",
        "repr(timer.name)",
        FAILED,
    ),
    _mutant(
        "failed timers are kept without a limit",
        "apply/timers/failed_timers.py",
        "(number % KEPT_MAX)",
        "number",
        FAILED,
    ),
    _mutant("a rejected timer is parked", RUNNER, " and not issubclass(run.last_failure, Rejected)", "", PARKED),
    _mutant("a timer is parked below cluster version 16", RUNNER, "cluster_version >= PARKED_TIMERS and ", "", PARKED),
    _mutant("the digest misses a parking", RUNNER, "run.sink.note(WRITTEN_TAG, parked.name, parked.at_ms)", "", PARKED),
    _mutant(
        "a parked timer blocks a deploy", "apply/timers/timer_table.py", "if not timer.is_parked:", "if True:", PARKED
    ),
    _mutant(
        "an overdue timer misses a key that expired later", "recipes/parts/kv.py", "not frame.is_timer and ", "", EXPIRY
    ),
    _mutant(
        "a query's time precedes the last command's", "apply/applier.py", "max(status.log_time_ms, ", "max(0, ", EXPIRY
    ),
    _mutant("a full leader refuses to lease a job", GUARD, " or estimate.leads_to_space)", ")", FULL_DISK),
    _mutant(
        "leases may use the space that is kept for deletions", GUARD, "2 * margin_bytes", "margin_bytes", FULL_DISK
    ),
    _mutant("a push gets onto a full disk beside a take", ESTIMATE, "other_growth_bytes <= 0 and ", "", FULL_DISK),
    _mutant(
        "a take lets any amount of data onto a full disk",
        ESTIMATE,
        " and growth_bytes <= state.full_disk_bytes_max",
        "",
        FULL_DISK,
    ),
    _mutant(
        "a timer that adds data blocks expiry on a full disk",
        ESTIMATE,
        "frees_space = any(",
        "frees_space = all(",
        FULL_DISK,
    ),
    _mutant(
        "a slot of timers blocks expiry on a full disk", ESTIMATE, " or len(each) == TIMERS_PER_SLOT_MAX", "", FULL_DISK
    ),
    _mutant(
        "a tick is written to an exhausted log",
        "node/driver/timer_ticks.py",
        "if not self._jobs.is_exhausted():",
        "if True:",
        FULL_DISK,
    ),
    _mutant("ids repeat after a restore", "service/context.py", "max(last, floor) + 1", "last + 1", RESTORED),
    _mutant(
        "ids jump below cluster version 11",
        "service/context.py",
        "id_floor if has_cluster_version(ID_FLOORS) else 0",
        "id_floor",
        RESTORED,
    ),
    _mutant(
        "two restores of one backup give the same ids",
        "apply/metadata.py",
        "self.position + self.resumed_ms",
        "self.position",
        RESTORED,
    ),
    _mutant(
        "the jump of ids depends on the clock alone",
        "apply/metadata.py",
        "self.position + self.resumed_ms",
        "self.resumed_ms",
        RESTORED,
    ),
)
