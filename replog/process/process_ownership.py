"""Records whether replog owns this process or runs inside a host program.

``replog serve`` owns its process and may tune it, for example by raising the limit of open files. An embedded replica
leaves such settings to its host (docs/reference/embedding-rules.md).
"""

import os
import signal
import sys
from typing import NamedTuple, Self

from .operating_system import SIGHUP, parent_death_signal


class ProcessStart(NamedTuple):
    """How this process was started, so that it can start again in the same way."""

    folder: bytes
    command: tuple[bytes, ...]
    environment: tuple[bytes, ...]
    ignores_hangup: bool
    parent_death_signal: int

    @classmethod
    def of_this_process(cls) -> Self:
        """Call this on the main thread, before the application's import or the node has changed any of these."""
        try:
            folder = os.getcwdb()
        except FileNotFoundError:
            folder = b"."
        return cls(
            folder,
            tuple(map(os.fsencode, (sys.executable, *sys.orig_argv[1:]))),
            tuple(os.fsencode(f"{name}={value}") for name, value in os.environ.items()),
            signal.getsignal(SIGHUP) is signal.SIG_IGN,
            parent_death_signal(),
        )


_is_dedicated = False
_start: ProcessStart | None = None


def dedicate_process() -> None:
    """Declare that this process runs one replica and nothing else."""
    global _is_dedicated
    _is_dedicated = True


def is_process_dedicated() -> bool:
    """Return whether this process runs only a replica, so that replog may change process-wide settings."""
    return _is_dedicated


def allow_restart() -> None:
    """Let the replica restart this process if a call is stuck. See ``ProcessStart.of_this_process``."""
    global _start
    _start = ProcessStart.of_this_process()


def restartable_start() -> ProcessStart | None:
    """Return how to start this process again, or None if the replica must not.

    An IDE's debugger stops all threads at a breakpoint. The watchdog then cannot excuse the call, which looks stuck.
    """
    if sys.monitoring.get_tool(sys.monitoring.DEBUGGER_ID) is not None:
        return None
    return _start
