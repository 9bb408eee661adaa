"""Where the node's rooms say what a person may want to know: structlog in production, the story in the simulator.

Never: configure anything; let what the program's own logging raises end its replica.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol

from replog.process.resources import LOG_LINES_LOST, losses


class EventLog(Protocol):
    """As much of a structlog logger as the driver uses; events are past-tense names, facts are keys."""

    def info(self, event: str, **facts: Any) -> Any: ...

    def warning(self, event: str, **facts: Any) -> Any: ...


class SteadyLog:
    """Satisfies ``EventLog`` by a logger of the program's, which may raise: its disk is full, or its reader gone."""

    def __init__(self, log: Any) -> None:
        self._log = log

    def debug(self, event: str, **facts: Any) -> None:
        self._tell(self._log.debug, event, facts)

    def info(self, event: str, **facts: Any) -> None:
        self._tell(self._log.info, event, facts)

    def warning(self, event: str, **facts: Any) -> None:
        self._tell(self._log.warning, event, facts)

    def error(self, event: str, **facts: Any) -> None:
        self._tell(self._log.error, event, facts)

    def _tell(self, say: Callable[..., object], event: str, facts: dict[str, Any]) -> None:
        try:
            say(event, **facts)
        except Exception:
            losses[LOG_LINES_LOST] += 1
