"""Mutants of secret arguments (L8)."""

from .mutation import Change, Mutant

BLANKING = "service/calls/secret_arguments.py"
TESTS = ("tests/unit/service/test_secret_arguments.py",)
REHEARSAL = ("tests/unit/backup/test_varying_results.py",)


def _mutant(name: str, path: str, old: str, new: str, tests: tuple[str, ...] = TESTS) -> Mutant:
    return Mutant(f"L8: {name}", 0, (Change(path, old, new),), tests=tests)


MUTANTS = (
    _mutant(
        "the leader proposes the secrets",
        "apply/ahead/run_ahead.py",
        "executor.runner.without_secrets(batch.submissions)",
        "batch.submissions",
    ),
    _mutant(
        "an error text quotes a secret", BLANKING, "masked_error(message, blanked.secrets, blanked.public)", "message"
    ),
    _mutant(
        "a cut secret stays in an error", "service/values/secret_values.py", "if fragment in known and", "if False and"
    ),
    _mutant(
        "a rejection quotes a secret", "service/service.py", "secret_arguments.mask_rejection(data, reply)", "reply"
    ),
    _mutant(
        "the log has the key of a secret's hash",
        BLANKING,
        "(blanked, BLANK, request.scope)",
        '(blanked, request.key, "")',
    ),
    _mutant("a request that does not decode is logged", BLANKING, "Blanked(_BLANKED_END, {})", "Blanked(payload, {})"),
    _mutant("the caller's marks are ignored", BLANKING, "if type(name) is str)", "if False)"),
    _mutant(
        "the marks of other versions are ignored",
        BLANKING,
        "self._marked.get(request.method, frozenset())",
        "frozenset()",
    ),
    _mutant(
        "a secret's hash has no key", "service/idempotency.py", "(request.scope, request.key) if is_keyed else ()", "()"
    ),
    _mutant(
        "a rehearsal runs a call with its blanks",
        "operations/backup/batch_rerun.py",
        " or command.offset in self.blanked",
        "",
        REHEARSAL,
    ),
    _mutant(
        "a rehearsal misses the timers of a blanked call",
        "operations/backup/batch_rerun.py",
        "bool(self.blanked and self.logged.timers)",
        "False",
        REHEARSAL,
    ),
)
