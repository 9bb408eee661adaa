"""The types with which checkers report a violated invariant."""

from typing import NamedTuple


class Violation(NamedTuple):
    """A violated invariant: the name of the checker and a one-sentence description."""

    checker: str
    sentence: str


class ViolationFound(Exception):
    """Raised to end a simulation at its first violation."""

    def __init__(self, violation: Violation) -> None:
        super().__init__(f"{violation.checker}: {violation.sentence}")
        self.violation = violation


def violation(checker: str, sentence: str) -> ViolationFound:
    """Return a ``ViolationFound`` for the caller to raise."""
    return ViolationFound(Violation(checker, sentence))
