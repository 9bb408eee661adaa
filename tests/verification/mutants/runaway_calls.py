"""Known bugs in limiting and refusing the application's calls (S2 to S6 of docs/internals/running-once.md)."""

from .mutation import Change, Mutant

INCIDENTS = "apply/execution/incidents.py"
CALL = "apply/execution/running_call.py"
RECORD = "node/runtime/call_record.py"
RULE_TESTS = "tests/unit/apply/test_incidents.py"
CALL_TESTS = "tests/unit/apply/test_runaway_calls.py"
RECORD_TESTS = "tests/unit/node/runtime/test_call_record.py"
WATCHDOG_TESTS = "tests/unit/node/runtime/test_watchdog.py"


def _mutant(name: str, path: str, old: str, new: str, tests: str) -> Mutant:
    return Mutant(name, 0, (Change(path, old, new),), tests=(tests,))


MUTANTS = (
    _mutant("S2: an overdue call that returns succeeds", CALL, "raise TimeLimitExceeded(overdue)", "pass", CALL_TESTS),
    _mutant(
        "S2: a freeze counts towards the limit",
        "process/call_clock.py",
        "max(FREEZE_S, cpu_s - self._cpu_s)",
        "1e9",
        WATCHDOG_TESTS,
    ),
    _mutant("S4: a first overrun refuses all callers", INCIDENTS, "first.caller != caller", "False", RULE_TESTS),
    _mutant(
        "S4: a refusal hides a recorded result",
        "apply/execution/limited_commands.py",
        "not hooks.has_recorded_result(state, command)",
        "True",
        CALL_TESTS,
    ),
    _mutant("S6: two kills blame a call", INCIDENTS, "deaths[: DEATHS_MAX - 1]", "deaths[:1]", RULE_TESTS),
    _mutant("S6: a crash in the store blames a call", RECORD, "if stack.is_in_storage:", "if False:", RECORD_TESTS),
)
