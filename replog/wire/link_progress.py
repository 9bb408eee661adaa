"""How far a link has got with its bytes. Sans-IO code uses this to detect an unresponsive node."""

from __future__ import annotations

from typing import Final, NamedTuple

HANGS: Final = "accepts connections but does not answer"
"""What is said of a node whose system takes a link and whose process does nothing with it."""


class Flow(NamedTuple):
    """How far things have come over a link, in bytes.

    Parameters
    ----------
    received: what has come from the other end, though it may be a part of something.
    delivered: what the other end's machine has; whether anybody there reads it is not known.
    waiting: what it does not have yet, be it here or on the way.
    """

    received: int
    delivered: int = 0
    waiting: int = 0
