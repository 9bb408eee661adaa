"""Bugs in the trial of a version, in the checks of ``down``, and in erasure."""

from .mutation import Change, Mutant

TRIAL, TRIALS, COMPACTION = "service/versions/trial.py", "node/deploys/trials.py", "node/driver/file_compaction.py"
TRIAL_TESTS, LEADER_TESTS = "service/test_trial.py", "node/deploys/test_trials.py"
VALUE_TESTS, ERASURE_TESTS = "service/test_migrated_values.py", "node/driver/test_erasure.py"


def _mutant(name: str, path: str, old: str, new: str, tests: str) -> Mutant:
    return Mutant(name, 0, (Change(path, old, new),), tests=(f"tests/unit/{tests}",))


MUTANTS = (
    _mutant(
        "a write through down ignores the row that it replaces",
        "service/tables/down_check.py",
        "replaced = frame.state.get(stored_key) if stored_key else None",
        "replaced = None",
        "service/test_round_trips.py",
    ),
    _mutant("a trial skips keys when it resumes", TRIAL, 'key + b"\\0"', 'key[:-1] + b"\\xff"', LEADER_TESTS),
    _mutant("a trial ignores duplicates", TRIAL, "if seen.repeated:", "if False:", TRIAL_TESTS),
    _mutant(
        "a trial converts a timer's arguments without the detector",
        TRIAL,
        "self._purity.convert_timer(payload, self._is_repeatable)",
        "self._preparation.converted_arguments(payload)",
        TRIAL_TESTS,
    ),
    _mutant(
        "a range of steps ends before its last key",
        "service/versions/migration.py",
        'last[0][0] + b"\\0" if',
        "last[0][0] if",
        TRIAL_TESTS,
    ),
    _mutant("a trial makes up no rows", TRIAL, "example_rows(table, self._old)", "[]", TRIAL_TESTS),
    _mutant(
        "the leader does not wait for the members' samples",
        TRIALS,
        " and not compared.awaited",
        "",
        LEADER_TESTS,
    ),
    _mutant(
        "a client of the old version sends a migrated value unconverted",
        "service/versions/caller_version_check.py",
        "cluster_version < values_checked_since(method)",
        "True",
        VALUE_TESTS,
    ),
    _mutant(
        "a result that up refuses fails the acknowledgement",
        "service/versions/converted_methods.py",
        "has_cluster_version(UNCONVERTED_JOB_RESULTS)",
        "False",
        VALUE_TESTS,
    ),
    _mutant("an erasure keeps the findings in memory", COMPACTION, "self._forget_findings()", "pass", ERASURE_TESTS),
    _mutant("an erasure keeps the changes for watches", COMPACTION, ".forget_through(through)", "", ERASURE_TESTS),
    _mutant(
        "an erasure deletes slots that a member lacks",
        COMPACTION,
        "self._compactable_through() < through",
        "False",
        ERASURE_TESTS,
    ),
)
