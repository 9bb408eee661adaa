"""Mutants of schedules, failed timers, work on a full disk, and ids after a restore."""

from __future__ import annotations

from .mutation import Change, Mutant

FULL_DISK = ("tests/unit/recipes/test_full_disk.py",)
RESTORED = ("tests/unit/recipes/test_restored_ids.py",)
ESTIMATE, GUARD = "apply/execution/space_estimate.py", "node/state_jobs/space_guard.py"


def _mutant(name: str, path: str, old: str, new: str, tests: tuple[str, ...]) -> Mutant:
    return Mutant(name, 0, (Change(path, old, new),), tests=tests)


MUTANTS = (
    _mutant("a full leader refuses to lease a job", GUARD, " or estimate.leads_to_space)", ")", FULL_DISK),
    _mutant(
        "leases may use the space that is kept for deletions", GUARD, "2 * margin_bytes", "margin_bytes", FULL_DISK
    ),
    _mutant("a push gets onto a full disk beside a take", ESTIMATE, "other_growth_bytes <= 0 and ", "", FULL_DISK),
    _mutant(
        "a take lets any amount of data onto a full disk",
        ESTIMATE,
        " and growth_bytes <= _ALLOWED_GROWTH_BYTES_MAX",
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
        "if self._jobs.is_exhausted():",
        "if False:",
        FULL_DISK,
    ),
    _mutant("ids repeat after a restore", "service/context.py", "max(last, floor) + 1", "last + 1", RESTORED),
    _mutant(
        "ids jump below cluster version 11",
        "service/context.py",
        "id_floor if has_cluster_version(CLUSTER_VERSION_11) else 0",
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
