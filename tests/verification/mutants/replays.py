"""Mutants of the commands that replay history: ``upgrade rehearse``, ``history`` and ``bisect``."""

from __future__ import annotations

from .mutation import Change, Mutant

HISTORY = ("tests/unit/backup/test_history.py",)
REHEARSAL = ("tests/unit/backup/test_service_rehearsal.py",)


def _mutant(name: str, path: str, old: str, new: str, tests: tuple[str, ...] = HISTORY) -> Mutant:
    return Mutant(name, 0, (Change(path, old, new),), tests=tests)


MUTANTS = (
    _mutant(
        "a replay counts the slots after the last digest as verified",
        "apply/offline_replay.py",
        "if self._last_run_slot <= self.compared_through:",
        "if self.compared_through:",
    ),
    _mutant(
        "a replay passes over a gap in the archive in silence",
        "backup/replay_source.py",
        "gap=route.gap",
        'gap=""',
    ),
    _mutant(
        "bisect checks earlier states with the newest version in force",
        "backup/bisection.py",
        "if step.versions is not None:",
        "if False:",
    ),
    _mutant(
        "bisect takes an invariant that a version lacks to hold there",
        "backup/bisection.py",
        "if self._check(name, low) is None:",
        "if False:",
    ),
    _mutant(
        "a rehearsed activation accepts a repeated value in a unique index",
        "service/tools/replay/row_check.py",
        "if index._is_unique and value is not None and position == previous_position:",
        "if False:",
        REHEARSAL,
    ),
    _mutant(
        "a restore saves no progress if a command follows the last digest",
        "apply/offline_replay.py",
        "self._first_run_slot = self._first_run_slot or slot",
        "self._first_run_slot = slot",
        ("tests/unit/backup/test_unfinished_restore.py",),
    ),
)
