"""Command-line options that several commands share, and the parsers for their values."""

import math
import re
from collections.abc import Sequence
from typing import Annotated, Any

from cyclopts import Parameter

from replog.wire.addresses import check_address

from .advice import named_endpoints
from .logging_setup import LogFormat, LogLevel

SECONDS_MAX = 1e9
"""The longest accepted duration, about 30 years. A larger value is a mistake and could overflow a timer."""

DEV_BASE_PORT = 7101
DEV_ENDPOINTS = tuple(f"127.0.0.1:{DEV_BASE_PORT + offset}" for offset in range(3))
"""The addresses that ``replog dev`` and ``replog init`` use by default, and the default of ``--endpoints``."""


def parse_endpoints(text: str) -> tuple[str, ...]:
    """Parse a list such as ``host:port,host:port``, dropping duplicates.

    Raises:
        ValueError: The list is empty, or an entry is not a valid address.
    """
    endpoints = tuple(part.strip() for part in text.split(",") if part.strip())
    if not endpoints:
        raise ValueError("no endpoint given; write host:port, several separated by commas.")
    for endpoint in endpoints:
        check_address(endpoint)
    return tuple(dict.fromkeys(endpoints))


def parse_range(text: str) -> range:
    """Parse ``A:B`` (A included, B excluded) or a single number as a range.

    Raises:
        ValueError: The text is malformed, or the range is empty or starts below 0.
    """
    first, colon, last = text.partition(":")
    try:
        begin = parse_whole(first)
        numbers = range(begin, parse_whole(last)) if colon else range(begin, begin + 1)
    except ValueError:
        raise ValueError(f"{text!r} is not a range; write A:B (A included, B excluded), like 0:2000.") from None
    if not numbers or numbers.start < 0:
        raise ValueError(f"the range {text!r} is empty or starts below 0; write A:B with 0 <= A < B, like 0:2000.")
    return numbers


def parse_whole(text: str) -> int:
    """Parse a decimal integer of up to 18 digits.

    Raises:
        ValueError: The text is anything else. A fraction such as 1.5 is rejected, not rounded.
    """
    if not re.fullmatch(r"[+-]?[0-9]{1,18}", text):
        raise ValueError(f"{text!r} is not a whole number.")
    return int(text)


def parse_seconds(text: str) -> float:
    """Parse a duration in seconds.

    Raises:
        ValueError: The text is not a number above 0 and at most ``SECONDS_MAX``.
    """
    try:
        seconds = float(text) if text.isascii() and "_" not in text else math.nan
    except ValueError:
        seconds = math.nan
    if not 0 < seconds <= SECONDS_MAX:
        raise ValueError(f"{text!r} is not a valid duration; write seconds above 0, like 2.5.")
    return seconds


def _seconds(_type: Any, tokens: Sequence[Any]) -> float:
    return parse_seconds(tokens[0].value)


def _endpoints(_type: Any, tokens: Sequence[Any]) -> tuple[str, ...]:
    named_endpoints.set(parse_endpoints(",".join(token.value for token in tokens)))
    return named_endpoints.get()


def _unsplit(_type: Any, text: str, *, delimiter: str | None = None) -> list[str]:
    """Return an environment variable's value as one token, so that it is parsed exactly like the option's value."""
    return [text]


def _range(_type: Any, tokens: Sequence[Any]) -> range:
    return parse_range(tokens[0].value)


def _whole_number(_type: Any, tokens: Sequence[Any]) -> int:
    text = tokens[0].value
    is_grouped = re.fullmatch(r"[1-9][0-9]{0,2}(,[0-9]{3}){1,5}", text)  # as the commands print a slot
    return parse_whole(text.replace(",", "") if is_grouped else text)


Endpoints = Annotated[
    tuple[str, ...],
    Parameter(
        name="--endpoints",
        converter=_endpoints,
        n_tokens=1,
        negative=(),
        env_var="REPLOG_ENDPOINTS",
        env_var_split=_unsplit,
        metavar="HOST:PORT,...",
        show_default=lambda value: ",".join(value),
        help="Addresses of the cluster's nodes. One reachable node is enough; list all to tolerate failures.",
    ),
]

WholeNumber = Annotated[int, Parameter(converter=_whole_number, n_tokens=1, accepts_keys=False)]
"""The type of an integer option. It rejects fractions, which the default parser of cyclopts would round."""

Range = Annotated[range, Parameter(converter=_range, n_tokens=1, accepts_keys=False, metavar="A:B")]

AsJson = Annotated[
    bool, Parameter(name="--json", negative=(), show_default=False, help="Print one JSON object instead of text.")
]

Seconds = Annotated[float, Parameter(converter=_seconds, n_tokens=1, accepts_keys=False, metavar="SECONDS")]

Timeout = Annotated[Seconds, Parameter(name="--timeout", help="Give up after this many seconds.")]

LogLevelOption = Annotated[
    LogLevel,
    Parameter(
        name="--log-level",
        env_var="REPLOG_LOG_LEVEL",
        help="Minimum level of the log lines written to stderr.",
    ),
]

LogFormatOption = Annotated[
    LogFormat,
    Parameter(
        name="--log-format",
        env_var="REPLOG_LOG_FORMAT",
        help="Format of log lines. With auto: pretty on a terminal, JSON otherwise.",
    ),
]
