"""The contract between the driver and each of its parts that has periodic work or a deadline."""

from typing import Protocol, runtime_checkable


class DriverPart(Protocol):
    """A feature of the driver that runs at a fixed point of a turn (one iteration of the event loop).

    Its times are monotonic seconds. They are plain attributes, because the driver reads them in every turn. The part
    may change them at any time during a turn.
    """

    due_s: float
    """``step`` runs in every turn from this time on: always with ``-math.inf``, and never with ``math.inf``."""

    def step(self, now_s: float) -> bool:
        """Do the work that is due. Return whether another turn must follow, for this part or the Paxos core."""


@runtime_checkable
class TimedPart(DriverPart, Protocol):
    """A part that needs turns while no event arrives. It must set ``deadline_s`` in its constructor."""

    deadline_s: float
    """The driver starts a turn by this time. With ``math.inf``, the part needs none at present."""
