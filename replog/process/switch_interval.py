"""Shorten the interpreter's switch interval while a replica runs in this process.

A replica releases the GIL at every system call. Beside a thread that computes, it then waits one switch interval to get
the GIL back (the convoy effect). With Python's default of 5 ms, that makes every command a hundred times slower.
"""

import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from .fork import own

_PYTHON_DEFAULT_S: Final = 0.005


class SwitchInterval:
    """Sets the shortest interval that any running replica asks for, unless the host program has set its own."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._wanted_s: dict[object, float] = {}
        self._set_s = _PYTHON_DEFAULT_S
        """The interval that this object last set. Any other value is the host's choice."""
        own(self)

    @contextmanager
    def at_most(self, interval_s: float) -> Iterator[None]:
        """Ask for ``interval_s`` during the block. Blocks may overlap, in any threads."""
        key = object()
        with self._lock:
            self._wanted_s[key] = interval_s
            self._update()
        try:
            yield
        finally:
            with self._lock:
                self._wanted_s.pop(key, None)
                self._update()

    def _update(self) -> None:
        if sys.getswitchinterval() == self._set_s:
            sys.setswitchinterval(min(self._wanted_s.values(), default=_PYTHON_DEFAULT_S))
            self._set_s = sys.getswitchinterval()  # rounded to microseconds
        elif not self._wanted_s:
            self._set_s = _PYTHON_DEFAULT_S

    def on_forked(self) -> None:
        """Restore the interval in a forked child, which runs none of its parent's replicas."""
        self._lock = threading.Lock()
        self._wanted_s = {}
        self._update()


SWITCH_INTERVAL: Final = SwitchInterval()
