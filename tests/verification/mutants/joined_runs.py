"""Mutants of the runs across clients, which the comparison with the single path must catch."""

from __future__ import annotations

from .mutation import Change, Mutant

RUNS = "apply/execution/joined_runs.py"
HANDLER = "apply/sessions/session_handler.py"
UNASSERTED = Change(
    RUNS,
    'raise AssertionError(f"the session rules refuse a command of slot {run.slot} that has already run")',
    "continue",
)


def _mutant(name: str, path: str, old: str, new: str) -> Mutant:
    changes = (Change(path, old, new), UNASSERTED)
    return Mutant(f"a joined run {name}", 0, changes, tests=("tests/unit/apply/test_joined_runs.py",))


MUTANTS = (
    _mutant("runs a retry again", HANDLER, "== session.last_sequence + 1", "<= session.last_sequence + 1"),
    _mutant("runs a command after a gap", HANDLER, "== session.last_sequence + 1", ">= session.last_sequence + 1"),
    _mutant(
        "ignores a full reply cache", HANDLER, " and submission.acknowledged_below >= submission.first_sequence", ""
    ),
    _mutant("takes a session from before a restore", HANDLER, "None or session.number < self._first_number", "None"),
    _mutant("takes the first of several commands", HANDLER, " or len(submission.payloads) != 1", ""),
    _mutant(
        "ignores the session key",
        HANDLER,
        "find(submission.session, submission.key)\n        if session is None or",
        "get(submission.session)\n        if session is None or",
    ),
    _mutant("takes a session twice", RUNS, " or session in joined", ""),
    _mutant("takes a repair", RUNS, "type(submission) is not Commands", "not isinstance(submission, Commands)"),
    _mutant(
        "passes over a malformed submission",
        RUNS,
        "Submission:\n                break",
        "Submission:\n                continue",
    ),
    _mutant("exceeds the slot's commands", RUNS, "min(self._lookahead, run.capacity)", "self._lookahead"),
    _mutant("begins in an overfull slot", RUNS, "first + max(0, ", "first + max(-9, "),
    _mutant("exceeds the slot's replies", RUNS, "run.replies_bytes + REPLIES_PIECE_BYTES", "run.replies_bytes"),
    _mutant("takes a session that it evicts", RUNS, "has_room(REPLIES_PIECE_BYTES)", "has_room(0)"),
    _mutant("does not count its replies", RUNS, "run.weight = len(reply)", "run.weight = 0"),
    _mutant("lets its sessions expire", RUNS, "self._sessions.touch(session, run.slot, time_ms)", "pass"),
    _mutant("skips the commands that it left out", RUNS, "return len(replies)", "return len(joined)"),
)
