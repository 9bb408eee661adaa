"""Read the options that name a time zone or a time."""

from datetime import UTC, datetime, tzinfo
from zoneinfo import ZoneInfo

from replog.errors import ConfigError
from shop_sm.tools.csv_files import time_bounds

AHEAD_MS_MAX = 60_000
"""How far a stated time may be ahead of this machine's clock."""


def zone_of(name: str) -> tzinfo:
    """Look up the value of ``--time-zone``. Raises ``ConfigError``."""
    try:
        return UTC if name == "UTC" else ZoneInfo(name)
    except LookupError, OSError, ValueError:
        advice = "use a name like Europe/Berlin, and run `pip install tzdata` if this host has no time zones"
        raise ConfigError(f"--time-zone {name!r} is unknown; {advice}") from None


def as_of_ms(text: str, zone: tzinfo | None) -> int:
    """Read the value of ``--as-of``. Without an offset it is in ``zone``, or else in this machine's time zone."""
    invalid = ConfigError(f"--as-of must be a date and a time, like '2026-03-02 14:30', not {text!r}")
    try:
        stated = datetime.fromisoformat(text)
        at_ms = int(stated.replace(tzinfo=stated.tzinfo or zone).timestamp() * 1_000)
    except OverflowError, ValueError:
        raise invalid from None
    if ":" not in text or at_ms <= 0:
        raise invalid
    if at_ms > time_bounds.now_ms() + AHEAD_MS_MAX:
        raise ConfigError(f"--as-of {text!r} is in the future; correct it, or name its zone with --time-zone")
    return at_ms


def time_text(at_ms: int, zone: tzinfo | None) -> str:
    """Write a time as ``--as-of`` takes it, in ``zone`` or else in this machine's time zone."""
    return datetime.fromtimestamp(at_ms // 1_000, UTC).astimezone(zone).isoformat(" ")
