"""Configure structlog for a command. The library only emits events; this module sets their level, format and
destination.

Logs go to stderr, so stdout carries only data. The default format is human-readable on a terminal and JSON lines
otherwise. Tracebacks omit local variables, which may contain client commands that readers of the log must not see.
"""

import logging
import os
import sys
from typing import Literal

lazy import structlog
lazy from structlog.typing import Processor

from .log_sink import LogSink

LogLevel = Literal["debug", "info", "warning", "error"]
LogFormat = Literal["auto", "pretty", "json"]


def import_structlog_without_rich() -> None:
    """Import structlog as if rich were not installed. Call this only in a process that runs nothing but replog.

    structlog imports rich and pygments for a traceback format that ``configure_logging`` never selects. They would take
    4 MiB of memory in every replica. Other code can still import rich afterwards.
    """
    if "rich" in sys.modules:
        return
    sys.modules["rich"] = None  # type: ignore[assignment]  # makes ``import rich`` raise ImportError
    try:
        import structlog  # noqa: F401
    finally:
        del sys.modules["rich"]


def configure_logging(level: LogLevel = "info", log_format: LogFormat = "auto", **facts: object) -> bool:
    """Send the events of structlog and ``logging`` to stderr, and return whether they are formatted as JSON.

    Args:
        level: The minimum level to log.
        log_format: ``auto`` selects ``pretty`` if stderr is a terminal and ``json`` otherwise.
        facts: Fields to add to every line, such as ``node="n1"``.
    """
    is_pretty = log_format == "pretty" or (log_format == "auto" and sys.stderr.isatty())
    processors = _pretty() if is_pretty else _machine()
    _forward_standard_logging(level, processors, facts)
    structlog.configure(
        processors=processors,
        wrapper_class=structlog.make_filtering_bound_logger(logging.getLevelNamesMapping()[level.upper()]),
        logger_factory=structlog.WriteLoggerFactory(file=sys.stderr),
        cache_logger_on_first_use=True,
    )
    structlog.contextvars.clear_contextvars()
    structlog.contextvars.bind_contextvars(**facts)
    if isinstance(sys.stderr, LogSink):
        sys.stderr.on_lost = lambda count: structlog.get_logger(__name__).warning("log_lines_lost", count=count)
    return not is_pretty


def _forward_standard_logging(level: LogLevel, processors: list[Processor], facts: dict[str, object]) -> None:
    """Format the records of the module ``logging`` like events, unless the application has configured that module."""
    handler = logging.StreamHandler(sys.stderr)
    formatter = structlog.stdlib.ProcessorFormatter
    handler.formatter = formatter(
        foreign_pre_chain=[structlog.stdlib.add_logger_name, lambda _logger, _method, event: facts | dict(event)],
        processors=[formatter.remove_processors_meta, *processors],
    )
    logging.basicConfig(level=level.upper(), handlers=[handler])


def _pretty() -> list[Processor]:
    has_colours = sys.stderr.isatty() and not os.environ.get("NO_COLOR")
    return [
        structlog.contextvars.merge_contextvars,
        structlog.processors.add_log_level,
        structlog.processors.TimeStamper(fmt="%H:%M:%S.%f", utc=False),
        structlog.dev.ConsoleRenderer(
            colors=has_colours, pad_event_to=28, exception_formatter=structlog.dev.plain_traceback
        ),
    ]


def _machine() -> list[Processor]:
    return [
        structlog.contextvars.merge_contextvars,
        structlog.processors.add_log_level,
        structlog.processors.TimeStamper(fmt="iso", utc=True),
        structlog.processors.ExceptionRenderer(structlog.tracebacks.ExceptionDictTransformer(show_locals=False)),
        structlog.processors.JSONRenderer(default=_as_text),
    ]


def _as_text(value: object) -> object:
    """Convert a log field that JSON cannot represent: bytes to hex, and anything else with ``str``."""
    return value.hex() if isinstance(value, bytes) else str(value)
