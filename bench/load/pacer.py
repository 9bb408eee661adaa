"""Schedule open-loop operations at a fixed rate, accurate to tens of microseconds.

trio's sleeps end up to a millisecond late because epoll timeouts are in milliseconds, and that is as long as the
operation being measured. This module waits on a timerfd instead.
"""

import ctypes
import os
import time
from collections import deque

import trio

_CLOCK_MONOTONIC = 1
_TFD_NONBLOCK = 0o4000
_TFD_CLOEXEC = 0o2000000
_TFD_TIMER_ABSTIME = 1
_libc = ctypes.CDLL(None, use_errno=True)


class _Time(ctypes.Structure):
    _fields_ = (("seconds", ctypes.c_long), ("nanoseconds", ctypes.c_long))


class _Timer(ctypes.Structure):
    _fields_ = (("interval", _Time), ("due", _Time))


class Pacer:
    """Schedules operations at a fixed rate and assigns each, in order, to an idle caller.

    Args:
        rate_per_s: Operations per second, evenly spaced.
    """

    def __init__(self, rate_per_s: float) -> None:
        self._interval_s = 1.0 / rate_per_s
        self._due: deque[float] = deque()
        self._idle = trio.lowlevel.ParkingLot()
        self._free = 0
        """The number of callers currently inside ``take``, whether parked or about to run."""
        self._fd = _libc.timerfd_create(_CLOCK_MONOTONIC, _TFD_NONBLOCK | _TFD_CLOEXEC)
        if self._fd < 0:
            raise OSError(ctypes.get_errno(), "timerfd_create failed")

    @property
    def backlog_count(self) -> int:
        """The number of operations that are due but have no idle caller to start them."""
        return max(0, len(self._due) - self._free)

    async def run(self) -> None:
        """Release each operation to the callers at its scheduled time, until cancelled."""
        try:
            await self._release_for_ever()
        finally:
            os.close(self._fd)

    async def _release_for_ever(self) -> None:
        due = time.perf_counter() + self._interval_s
        while True:
            now = time.perf_counter()
            while due <= now:
                self._due.append(due)
                due += self._interval_s
            self._idle.unpark(count=len(self._due))
            await self._sleep_until(due)

    async def _sleep_until(self, moment: float) -> None:
        # perf_counter is CLOCK_MONOTONIC on Linux, so its values can be given to the timer as they are.
        seconds = int(moment)
        nanoseconds = max(1, int((moment - seconds) * 1e9))
        timer = _Timer(_Time(0, 0), _Time(seconds, nanoseconds))
        _libc.timerfd_settime(self._fd, _TFD_TIMER_ABSTIME, ctypes.byref(timer), None)
        await trio.lowlevel.wait_readable(self._fd)
        os.read(self._fd, 8)

    async def take(self) -> float:
        """Wait for the next due operation, and return its scheduled time on the ``time.perf_counter`` clock."""
        self._free += 1
        try:
            while not self._due:
                await self._idle.park()
            return self._due.popleft()
        finally:
            self._free -= 1
