"""``Tape``, the interface that the recorder and the replay both implement."""

from collections.abc import Callable
from typing import Any, Protocol

import attrs
import msgspec

from replog.apply.execution.command_loop import Outcome
from replog.paxos.ballot import NodeId

from .redactor import Redactor


@attrs.define
class WatchedValue:
    """A named value of type ``kind`` that changes outside the driver, and its last observed value."""

    name: str
    kind: Any = int
    value: Any = msgspec.UNSET


def unchanged[T](result: T) -> T:
    """Return a result that needs no redaction."""
    return result


class Tape(Protocol):
    """Records a driver's calls, or replays them from a recording."""

    node: NodeId
    redactor: Redactor

    @property
    def is_driver_asking(self) -> bool:
        """Whether the code now running is the driver's own, so that the external values it reads must be recorded.

        This is true during a driver iteration, except inside an intercepted call.
        """

    def call[T](self, line: str, kind: Any, act: Callable[[], T], hide: Callable[[T], Any] = ...) -> T:
        """Perform or replay a call, and return its result.

        Args:
            line: The text that describes the call.
            kind: The type of the recorded result.
            act: Performs the call.
            hide: Redacts the result for the recording.
        """

    def seen[T](self, watched: WatchedValue, read: Callable[[], T]) -> T:
        """Return a value that the driver polls. Recording calls ``read`` and stores a changed result for the replay.

        An equal value is returned as the same object each time, because the driver detects changes with ``is``.
        """

    def reading(self, clock: Callable[[], float]) -> float:
        """Return a real or replayed clock reading."""

    def concerns(self, outcome: Outcome) -> bool:
        """Return whether a client may be sent ``outcome``."""
