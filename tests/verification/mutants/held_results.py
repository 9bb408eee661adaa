"""Bugs that reveal or pile up unverified results, on paths that the scenarios and the simulator do not reach."""

from __future__ import annotations

from .mutation import Change, Mutant

READS = "node/clients/reads.py"
VERIFIER = "node/deploys/reply_verifier.py"
CERTIFIER = "node/deploys/digest_certifier.py"
SUBMISSIONS = "node/clients/submission_queue.py"
EMBEDDED_TESTS = ("tests/unit/node/test_embedded_stale_reads.py",)
DRIVER_TESTS = ("tests/unit/node/driver/test_held_replies.py",)
_DROP_AT_SNAPSHOT = "        self._drop_withheld()\n        self.recovery.on_state_replaced()\n"


def _mutant(name: str, path: str, old: str, new: str, tests: tuple[str, ...] = DRIVER_TESTS) -> Mutant:
    return Mutant(name, 0, (Change(path, old, new),), tests=tests)


MUTANTS = (
    _mutant(
        "V3: an embedded stale read shows unverified state",
        READS,
        "min_slot <= applier.applied_through <= applier.committed_through",
        "min_slot <= applier.applied_through",
        EMBEDDED_TESTS,
    ),
    _mutant(
        "V3: held replies survive a snapshot install",
        VERIFIER,
        _DROP_AT_SNAPSHOT,
        _DROP_AT_SNAPSHOT.replace("self._drop_withheld()", "self._clients.reads.refuse_uncommitted()"),
    ),
    _mutant(
        "V3: held answers to reads survive a snapshot install",
        VERIFIER,
        _DROP_AT_SNAPSHOT,
        _DROP_AT_SNAPSHOT.replace("self._drop_withheld()", "self._withheld.clear()"),
    ),
    _mutant(
        "a leader takes commands however many slots wait for a certificate",
        CERTIFIER,
        "applier.applied_through - applier.committed_through >= UNCERTIFIED_SLOTS_MAX",
        "False",
    ),
    _mutant(
        "a paused leader finishes its round of submissions",
        SUBMISSIONS,
        "        if is_paused:\n            self._left = 0\n",
        "",
    ),
    _mutant(
        "a leader never resumes its paused submissions",
        SUBMISSIONS,
        "self._is_paused = is_paused",
        "self._is_paused |= is_paused",
    ),
)
