"""Mutants of idempotency keys. Each names the simulation or the tests that must catch it."""

from .mutation import Change, Mutant

TABLE, SERVICE = "apply/idempotency_table.py", "service/idempotency.py"
SIMULATION, TESTS = ("tests/unit/sim/test_keyed_calls.py",), ("tests/unit/service/test_idempotency.py",)


def _mutant(name: str, path: str, old: str, new: str, tests: tuple[str, ...]) -> Mutant:
    return Mutant(name, 0, (Change(path, old, new),), tests=tests)


MUTANTS = (
    _mutant(
        "the key of a rejected call is not recorded",
        SERVICE,
        "if state.add_key_record(record):",
        "if state.is_rejected or state.add_key_record(record):",
        SIMULATION,
    ),
    _mutant("a repeated rejection enters the digest", SERVICE, "        state.reject()\n", "        pass\n", TESTS),
    _mutant(
        "a restart forgets how many keys are on record",
        TABLE,
        "self.totals = _read_totals(store)",
        "self.totals = Totals()",
        SIMULATION,
    ),
    _mutant(
        "an expired record takes the key's new record with it",
        TABLE,
        "if store.get_record(_BY_KEY + record.key) == number:",
        "if number:",
        TESTS,
    ),
    _mutant(
        "the digest does not cover the call of a key",
        "apply/execution/command_loop.py",
        "record.key, record.fingerprint, ",
        "record.key, ",
        TESTS,
    ),
    _mutant("a call without room for its key keeps its writes", SERVICE, "    state.discard_writes()\n", "", TESTS),
)
