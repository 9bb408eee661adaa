"""Mutants of the code that serves the clients and timers of a service's earlier versions, and of internal commands."""

from .mutation import Change, Mutant

BOTH = ("tests/unit/recipes/test_clients_of_both_versions.py",)
FORMS = ("tests/unit/service/test_earlier_forms.py",)


def _mutant(name: str, path: str, old: str, new: str, tests: tuple[str, ...] = FORMS) -> Mutant:
    return Mutant(name, 0, (Change(path, old, new),), tests=tests)


MUTANTS = (
    _mutant(
        "a timer of version 1 runs the newest form of its command",
        "service/class_members.py",
        "request.version or 1)",
        "request.version)",
    ),
    _mutant(
        "a timer carries its version only while the code has an earlier form",
        "service/timer_calls.py",
        "(older or frame.state.versions.cluster >= VERSIONED_TIMERS)",
        "older",
    ),
    _mutant(
        "a command is internal before the version that makes it so",
        "service/service.py",
        "if 0 < method.internal <= version and",
        "if 0 < method.internal and",
    ),
    _mutant(
        "an old worker gets a job in the new type",
        "recipes/parts/queue.py",
        "self._jobs._encode_row(job, caller) if later else ",
        "",
        ("tests/unit/recipes/test_migrated_values.py",),
    ),
    _mutant(
        "a lost field fails a command below cluster version 11",
        "service/versions/lost_field_check.py",
        " or frame.state.versions.cluster < LOST_FIELD_CHECKS",
        "",
        ("tests/unit/service/test_lost_fields.py",),
    ),
    _mutant(
        "an old watch converts only its first batch",
        "client/watch.py",
        "self._is_converted = False\n        self._state.on_taken",
        "self._state.on_taken",
        BOTH,
    ),
    _mutant(
        "an old client repeats a call with another value",
        "service/idempotency.py",
        "if not _is_same_call(known, call, newest, has_zone_names=True):",
        "if known.method != call.method:",
        BOTH,
    ),
)
