"""Measures the age of the application's running call (S2).

The *note* is a few shared 64-bit words that say which call is running. ``apply.execution.running_call`` writes it.
A subinterpreter also imports this file (``stuck_call_restart``), so it must import only the standard library.
"""

import time
from typing import Final

BEGAN: Final = 0
"""When the call or its time slice began, in monotonic nanoseconds. It is 0 between two calls."""
MARK: Final = 1
"""The hash that identifies a repeat of the call."""
THREAD: Final = 2
EXCUSED_UNTIL: Final = 3
"""Until this monotonic time, the call waits for replog's disk or for a debugger."""
GIVEN_UP: Final = 4
"""The ``BEGAN`` of the call for which the process restarts, or 0."""
CODE: Final = 5
"""The checksum of the application's code."""
NOTE_BYTES: Final = 6 * 8

GRACE_S: Final = 1.0
"""How long after its limit a call counts as stuck."""
POLL_S_MAX: Final = 0.1
FREEZE_S: Final = 0.5
"""A longer time between two readings is a freeze of the process, as far as the process has used no CPU time."""


def new_note() -> memoryview:
    """Return a note that is in no file."""
    return memoryview(bytearray(NOTE_BYTES)).cast("Q")


class CallClock:
    """Measures the wall time of the running call, without the time in which it was frozen or excused."""

    def __init__(self, note: memoryview) -> None:
        self._note = note
        self.began = 0
        """Identifies the call of the last reading."""
        self._age_s = 0.0
        self._read_ns = time.monotonic_ns()
        self._cpu_s = time.process_time()

    def read(self) -> float:
        """Return for how long the call has run, or 0 if there is none. Call this every ``POLL_S_MAX``."""
        began = self._note[BEGAN]
        now_ns = time.monotonic_ns()
        cpu_s = time.process_time()
        if began != self.began:
            self.began = began
            self._age_s = 0.0
        counted_from_ns = max(self._read_ns, began, self._note[EXCUSED_UNTIL])
        if began and now_ns > counted_from_ns:
            unfrozen_s_max = max(FREEZE_S, cpu_s - self._cpu_s)
            self._age_s += min((now_ns - counted_from_ns) / 1e9, unfrozen_s_max)
        self._read_ns = now_ns
        self._cpu_s = cpu_s
        return self._age_s
