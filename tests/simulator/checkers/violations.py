"""The types with which checkers report a violated invariant."""

from replog.sim.report import Violation, ViolationFound

__all__ = ["Violation", "ViolationFound", "violation"]


def violation(checker: str, sentence: str) -> ViolationFound:
    """Return a ``ViolationFound`` for the caller to raise."""
    return ViolationFound(Violation(checker, sentence))
