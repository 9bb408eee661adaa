"""Mutants of the tools that read the log, such as the archiver, ``restore``, ``upgrade rehearse`` and ``bisect``."""

from .mutation import Change, Mutant

HISTORY = ("tests/unit/backup/test_history.py",)
REHEARSAL = ("tests/unit/backup/test_service_rehearsal.py",)
LOGGED = ("tests/unit/backup/test_logged_results.py",)
VARYING = ("tests/unit/backup/test_varying_results.py",)
CLOCKS = ("tests/unit/backup/test_rehearsed_clocks.py",)
PRIVATE = ("tests/unit/node/clients/test_private_deltas.py",)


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
        "operations/backup/replay_source.py",
        "gap=route.gap",
        'gap=""',
    ),
    _mutant(
        "bisect checks earlier states with the newest version in force",
        "operations/backup/bisection.py",
        "if versions is not None:",
        "if False:",
    ),
    _mutant(
        "bisect takes an invariant that a version lacks to hold there",
        "operations/backup/bisection.py",
        "if self._check(name, low) is None:",
        "if False:",
    ),
    _mutant(
        "a rehearsed activation accepts a repeated value in a unique index",
        "service/tools/replay/row_check.py",
        "if position and position == previous_position:",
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
    _mutant(
        "L7: every reader of a delta gets it",
        "node/clients/log_subscriptions.py",
        "bytes if subscription.with_deltas else without_delta",
        "bytes",
        PRIVATE,
    ),
    _mutant(
        "L7: asking for a delta needs no role",
        "node/interface/authorization.py",
        "type(message) is Follow and message.with_deltas",
        "False",
        PRIVATE,
    ),
    _mutant(
        "L7: an erasure leaves the later parts of its own delta",
        "apply/erasure_mark.py",
        "replace(mark, slot=last_slot)",
        "mark",
        PRIVATE,
    ),
    _mutant(
        "a segment ends inside a delta",
        "operations/backup/archiver.py",
        "part is not None and part.number + 1 < part.part_count",
        "False",
        LOGGED,
    ),
    _mutant(
        "a restore stops inside the delta of its target",
        "apply/offline_replay.py",
        " and not self._continues_delta(value)",
        "",
        LOGGED,
    ),
    _mutant(
        "a restore leaves out its target if the delta is cut off",
        "apply/offline_replay.py",
        "self.lacks_parts = self._held_count > 0",
        "pass",
        LOGGED,
    ),
    _mutant(
        "a restore keeps the description from before the deltas",
        "apply/offline_replay.py",
        "self.applier.adopt_logged_description()",
        "pass",
        LOGGED,
    ),
    _mutant(
        "a rehearsal hides a delta's earlier writes from a command",
        "operations/backup/batch_rerun.py",
        "overlay.undo.update(dict(writes))",
        "pass",
        VARYING,
    ),
    _mutant(
        "a rehearsal passes a whole row of a delta for one random field",
        "operations/backup/field_comparison.py",
        "if logged in runs:",
        "if logged in runs or runs[-1] != runs[0]:",
        VARYING,
    ),
    _mutant(
        "a rehearsal leaves out a field that moves with the clock",
        "operations/backup/field_comparison.py",
        "if self.is_bounded and runs in (ordered, ordered[::-1]):",
        "if False:",
        CLOCKS,
    ),
    _mutant(
        "a rehearsal calls a duration different that is 0 ms in every run",
        "operations/backup/shifted_clock.py",
        "traveller.shift(1)",
        "pass",
        CLOCKS,
    ),
)
