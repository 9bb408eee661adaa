"""The node's event log: structlog in production, and the trace in the simulator.

``SteadyLog`` keeps an error in the application's logging setup from stopping the replica. ``EventMemory`` counts all
events and retains the newest for the metrics and the status page. Neither configures logging or alters what is logged.
At the event ``findings_erased``, the retained events lose the texts that could name deleted data.
"""

import threading
import time
from collections import Counter, deque
from collections.abc import Callable
from typing import Any, Final, Protocol

import attrs

from replog.process.resource_limits import LOG_LINES_LOST, losses
from replog.wire.status import ToldEvent


class EventLog(Protocol):
    """The subset of a structlog logger that the driver uses. Event names are in the past tense."""

    def info(self, event: str, **facts: Any) -> Any: ...

    def warning(self, event: str, **facts: Any) -> Any: ...


class SteadyLog:
    """An ``EventLog`` that suppresses and counts errors of the application's logger, such as a full disk."""

    def __init__(self, log: Any) -> None:
        self._log = log

    def debug(self, event: str, **facts: Any) -> None:
        self._emit(self._log.debug, event, facts)

    def info(self, event: str, **facts: Any) -> None:
        self._emit(self._log.info, event, facts)

    def warning(self, event: str, **facts: Any) -> None:
        self._emit(self._log.warning, event, facts)

    def error(self, event: str, **facts: Any) -> None:
        self._emit(self._log.error, event, facts)

    def _emit(self, method: Callable[..., object], event: str, facts: dict[str, Any]) -> None:
        try:
            method(event, **facts)
        except Exception:
            losses[LOG_LINES_LOST] += 1


KEPT: Final = 200
_NAMING_FACTS: Final = frozenset({"who", "what", "other", "node", "peer", "leader", "ballot", "step", "store", "code"})
"""The facts that only name a party or an operation. Any other text may quote a key, a row or an exception."""


class EventMemory:
    """A thread-safe ``EventLog`` that counts events, retains the newest and forwards all to the structlog ``log``."""

    def __init__(self, log: Any) -> None:
        self._log = log
        self._recent: deque[ToldEvent] = deque(maxlen=KEPT)
        self._lock = threading.RLock()
        self.counts: Counter[str] = Counter()
        """The number of occurrences of each event."""
        self.last_ms: dict[str, int] = {}
        """The wall-clock time of each event's latest occurrence."""

    def info(self, event: str, **facts: Any) -> None:
        """Log an event that needs no action."""
        self._record("info", event, facts)
        self._log.info(event, **facts)

    def warning(self, event: str, **facts: Any) -> None:
        """Log an event that may need an operator's attention."""
        self._record("warning", event, facts)
        self._log.warning(event, **facts)

    def _record(self, level: str, event: str, facts: dict[str, Any]) -> None:
        at_ms = time.time_ns() // 1_000_000
        self.counts[event] += 1
        self.last_ms[event] = at_ms
        plain_types = (int, float, str)
        plain = {name: fact if isinstance(fact, plain_types) else str(fact) for name, fact in facts.items()}
        with self._lock:
            if event == "findings_erased":
                self._recent = deque(map(_erased, self.newest()), maxlen=KEPT)
            self._recent.append(ToldEvent(at_ms=at_ms, level=level, event=event, facts=plain))

    def newest(self, count: int = KEPT) -> list[ToldEvent]:
        """Return the latest ``count`` events, oldest first."""
        return list(self._recent)[-count:]


def _erased(told: ToldEvent) -> ToldEvent:
    texts = (name for name, fact in told.facts.items() if isinstance(fact, str) and fact and name not in _NAMING_FACTS)
    return attrs.evolve(told, facts=told.facts | dict.fromkeys(texts, "(erased)"))
