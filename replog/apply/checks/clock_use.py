"""Notes whether an application uses both the wall clock and log time. Only a cluster keeps the two close."""

from collections.abc import Sequence
from types import FrameType
from typing import Final

import attrs

from .call_sites import CallSite, call_site, is_generated, is_replog
from .sources import Source

LOG_TIME_FUNCTIONS: Final = frozenset({"Scheduling.now", "Scheduling.at"})
"""The qualified names of ``self.now`` and ``self.at``."""
_WALL_CLOCKS: Final = frozenset({
    *("time.time", "time.time_ns", "time.gmtime", "time.localtime", "time.ctime", "time.asctime", "time.strftime"),
    *("datetime.now", "datetime.utcnow", "datetime.today", "date.today"),
})  # fmt: skip


@attrs.define
class ClockUse:
    """The clocks that an application's own code has used. What a library or a recipe reads does not count.

    Attributes:
        wall_clock: The first line that has read the wall clock.
        has_log_time: Whether it has used ``self.now`` or ``self.at``.
    """

    wall_clock: CallSite | None = None
    has_log_time: bool = False

    @property
    def is_mixed(self) -> bool:
        return self.wall_clock is not None and self.has_log_time

    def is_news(self, source: Source) -> bool:
        """Return whether ``source`` could be the first use of the wall clock."""
        return self.wall_clock is None and source.name in _WALL_CLOCKS

    def note_wall_clock(self, stack: Sequence[FrameType], source: Source) -> None:
        """Note a read of the wall clock, if the application or a default of its records has made it."""
        site = call_site(stack, source)
        callers = (frame for frame in stack if frame.f_globals.get("__name__") != "freezegun.api")
        caller = next(callers, None)
        if site is not None and caller is not None and (caller.f_code.co_filename == site.path or is_generated(caller)):
            self.wall_clock = site

    def note_log_time(self, frame: FrameType) -> None:
        """Note a call of one of ``LOG_TIME_FUNCTIONS``, unless a recipe has made it."""
        if is_replog(frame) and frame.f_back is not None and not is_replog(frame.f_back):
            self.has_log_time = True
