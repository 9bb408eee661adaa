"""Where the node's rooms say what a person may want to know: structlog in production, the story in the simulator.

Never: configure anything; let what the program's own logging raises end its replica.

The node's log on its way out: every event is counted, and the newest are kept for whoever asks.

So what a line of the log says, a metric and the node's page say too, and nothing is counted for them alone.

Never: keep a line back, or change one.
"""

from __future__ import annotations

import time
from collections import Counter, deque
from collections.abc import Callable
from typing import Any, Final, Protocol

from replog.process.resources import LOG_LINES_LOST, losses
from replog.wire.status import ToldEvent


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


KEPT: Final = 200


class EventMemory:
    """Satisfies ``EventLog``; any thread may speak.

    Parameters
    ----------
    log: where the lines go; a structlog logger.
    """

    def __init__(self, log: Any) -> None:
        self._log = log
        self._kept: deque[ToldEvent] = deque(maxlen=KEPT)
        self.counts: Counter[str] = Counter()
        """By event."""
        self.last_ms: dict[str, int] = {}
        """When each event was told last; wall clock."""

    def info(self, event: str, **facts: Any) -> None:
        """Something happened."""
        self._keep("info", event, facts)
        self._log.info(event, **facts)

    def warning(self, event: str, **facts: Any) -> None:
        """Somebody may have to act."""
        self._keep("warning", event, facts)
        self._log.warning(event, **facts)

    def _keep(self, level: str, event: str, facts: dict[str, Any]) -> None:
        at_ms = time.time_ns() // 1_000_000
        self.counts[event] += 1
        self.last_ms[event] = at_ms
        plain = {name: fact if isinstance(fact, int | float | str) else str(fact) for name, fact in facts.items()}
        self._kept.append(ToldEvent(at_ms=at_ms, level=level, event=event, facts=plain))

    def newest(self, count: int = KEPT) -> list[ToldEvent]:
        """The last ones, the newest at the end."""
        return list(self._kept)[-count:]
