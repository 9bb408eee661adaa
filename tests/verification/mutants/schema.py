"""Mutants of the checks of a service's changes: pending timers, and ``replog schema``."""

from .mutation import Change, Mutant

TIMERS = ("tests/unit/service/schema/test_timer_check.py",)
CHECK = "service/schema/timer_check.py"


def _mutant(name: str, path: str, old: str, new: str, tests: tuple[str, ...] = TIMERS) -> Mutant:
    return Mutant(name, 0, (Change(path, old, new),), tests=tests)


MUTANTS = (
    _mutant(
        "a timer that was already broken stops a node",
        CHECK,
        "continue  # it was already broken",
        'return "which is broken"',
    ),
    _mutant("a changed default reinterprets a timer", CHECK, 'f"the default {part.default}"', '"the default"'),
    _mutant(
        "the leader proposes an activation that breaks timers",
        "node/deploys/upgrade_requests.py",
        "self._position.applier.queries.activation_problem(target, has_trial)",
        '""',
        ("tests/unit/node/deploys/test_upgrades.py",),
    ),
    _mutant(
        "a timer that is set after the leader's check is not noticed",
        "apply/deploys/version_gate.py",
        "CHECKED_ACTIVATIONS and self._breaks_timers(version, run)",
        "CHECKED_ACTIVATIONS and False",
    ),
    _mutant(
        "a timer that is set during the preparation is not noticed",
        "service/service.py",
        "if cursor is None and (problem :=",
        "if False and (problem :=",
    ),
    _mutant(
        "a stricter validator fails a pending timer", "service/service.py", "is_timer, call_ms))", "False, call_ms))"
    ),
    _mutant(
        "a timer names its service version below cluster version 11",
        "service/timer_calls.py",
        "version > 1 and (older or frame.state.versions.cluster >= VERSIONED_TIMERS)",
        "version > 1",
        ("tests/unit/service/test_earlier_forms.py",),
    ),
    _mutant(
        "an undone block hides an earlier change in place",
        "service/tables/atomic.py",
        "frame.lent_keys[lent_count:]",
        "frame.lent_keys",
        ("tests/unit/service/test_atomic.py",),
    ),
    _mutant(
        "a field that one of several records loses is not noticed",
        "service/versions/lost_field_check.py",
        "sum(_count(item, field) for item in plain) if",
        "max((_count(item, field) for item in plain), default=0) if",
        ("tests/unit/service/test_lost_fields.py",),
    ),
)
