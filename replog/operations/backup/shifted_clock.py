"""Sets the wall clock and the time zone of this process, so that a command can run as it did on its leader.

time-machine redirects ``time.time``, ``datetime.now`` and their relatives, under whatever name they were imported. That
affects every thread, so the clock is shifted only while a command runs. Monotonic clocks stay as they are, and the
rehearsal's only other thread, which draws its progress bar, reads no other.
"""

import os
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from types import FrameType
from typing import Any, Final, NamedTuple

import time_machine

_CLOCK_FUNCTIONS: Final = frozenset({"time", "time_ns", "now", "utcnow"})


class Clock(NamedTuple):
    """The clock of one run.

    Attributes:
        late_s: How far it is ahead of log time.
        zone_h: The offset of its time zone from UTC, or None for the zone of this process.
        is_slow_run: Whether a second passes after each reading, so that a measured duration varies between runs.
            This takes the profile hook, so a detector sees nothing in such a run.
    """

    late_s: float
    zone_h: float | None = None
    is_slow_run: bool = False


@contextmanager
def shifted(clock: Clock, log_time_s: float) -> Iterator[None]:
    """Run the block with ``clock``, which starts to tick at its first reading."""
    with ExitStack() as stack:
        if clock.zone_h is not None:
            stack.enter_context(_time_zone(clock.zone_h))
        traveller = stack.enter_context(time_machine.travel(log_time_s + clock.late_s))

        def delay(_: FrameType, event: str, function: Any) -> None:
            if event == "c_return" and function.__name__ in _CLOCK_FUNCTIONS:
                traveller.shift(1)

        if clock.is_slow_run and sys.getprofile() is None:
            stack.callback(sys.setprofile, None)
            sys.setprofile(delay)
        yield


@contextmanager
def _time_zone(offset_h: float) -> Iterator[None]:
    """Set the local time zone in the POSIX notation, which needs no zone files. UTC+5:30 is ``<+0530>-5:30``."""
    hours, minutes = divmod(round(abs(offset_h) * 60), 60)
    east, west = ("+", "-") if offset_h >= 0 else ("-", "+")
    previous = os.environ.get("TZ")
    os.environ["TZ"] = f"<{east}{hours:02}{minutes:02}>{west}{hours}:{minutes:02}"
    time.tzset()
    try:
        yield
    finally:
        if previous is None:
            del os.environ["TZ"]
        else:
            os.environ["TZ"] = previous
        time.tzset()
