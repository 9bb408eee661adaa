"""Mutants of repairs, scans and exports."""

from .mutation import Change, Mutant

REPAIR_TESTS = ("tests/unit/service/test_table_repair.py",)


def _mutant(name: str, path: str, old: str, new: str, tests: tuple[str, ...]) -> Mutant:
    return Mutant(name, 0, (Change(path, old, new),), tests=tests)


MUTANTS = (
    _mutant(
        "a repair overwrites a changed row",
        "apply/repairs.py",
        "etag_of(state.get(repair.key)) != repair.etag",
        "False",
        REPAIR_TESTS,
    ),
    _mutant(
        "a repair runs before the upgrade is finalized",
        "apply/batch_runner.py",
        "is_repair and self._gate.versions.cluster < LOGGED_REPAIRS",
        "False",
        REPAIR_TESTS,
    ),
    _mutant(
        "a repair leaves the next version's indexes behind",
        "service/service.py",
        "command.time_ms, upcoming)) as frame:\n        return apply_repair",
        "command.time_ms, None)) as frame:\n        return apply_repair",
        REPAIR_TESTS,
    ),
    _mutant(
        "a writer may repair",
        "node/driver/client_dispatcher.py",
        "Role.ADMIN not in caller.roles",
        "False",
        ("tests/unit/node/driver/test_repairs.py",),
    ),
    _mutant(
        "a page of a scan repeats the last row",
        "service/tools/queries/data_queries.py",
        "after_cursor(one, question.after, wanted.is_reverse)",
        "(one[0], question.after, one[2])",
        ("tests/unit/service/test_data_queries.py",),
    ),
    _mutant(
        "an export has the deadline of a watch",
        "node/clients/watchers.py",
        "watcher.is_export and watcher in self._snapshot_deadlines",
        "False",
        ("tests/unit/node/clients/test_watchers.py",),
    ),
)
