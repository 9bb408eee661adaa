"""Opens a data directory that another process of the same web server may hold.

On a reload, gunicorn starts the new worker before the old one has exited, and stops altogether if the new one fails to
start. So a worker waits for another worker's lock. Other holders will not leave, and the error names the usual cause.
"""

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

import trio

from replog.errors import Refused
from replog.node.event_log import SteadyLog
from replog.process.logger import Logger
from replog.storage.datadir.lock import holder_of

log = Logger(__name__)

RELOAD_S_MAX: Final = 40.0
"""Longer than the 30 seconds that gunicorn gives an old worker to finish its requests."""
_POLL_S: Final = 0.25


async def wait_for_previous_worker(directory: Path) -> None:
    """Return once no other worker of this server holds ``directory``.

    Raises:
        Refused: The parent process holds the directory, or another worker has kept it for ``RELOAD_S_MAX`` seconds.
    """
    holder = _holder(directory)
    if holder == str(os.getppid()):
        raise Refused(
            f"{directory} is held by another process (id {holder}), the parent of this one. Development reloaders and "
            "`gunicorn --preload` also run the program in the parent. Open the replica only in the process that serves "
            "requests, or run it with `replog serve` and use replog.connect."
        )
    if not _is_other_worker(holder):
        return
    SteadyLog(log).warning("other_worker_awaited", directory=str(directory), holder=holder)
    with trio.move_on_after(RELOAD_S_MAX):
        while is_held_by_other_worker(directory):  # noqa: ASYNC110 - a file lock has no event
            await trio.sleep(_POLL_S)
        return
    raise Refused(
        f"{directory} is held by another process (id {holder}), a worker of the same server that has not exited within "
        f"{RELOAD_S_MAX:.0f} s. Only one worker can embed a replica. For several workers, run it with `replog serve` "
        "and use replog.connect in each."
    ).passing()


def is_held_by_other_worker(directory: Path) -> bool:
    """Return whether another worker of this server holds ``directory`` now."""
    return _is_other_worker(_holder(directory))


def _holder(directory: Path) -> str:
    with suppress(OSError, Refused):  # Opening the directory reports these.
        return holder_of(directory)
    return ""


def _is_other_worker(process: str) -> bool:
    """Return whether a process has the same parent and command line as this one, as far as ``/proc`` shows."""
    if not process.isdecimal() or process == str(os.getpid()):
        return False
    with suppress(OSError):
        return _origin(process) == _origin("self")
    return False


def _origin(process: str) -> tuple[bytes, bytes]:
    folder = Path("/proc", process)
    _state, parent, *_ = (folder / "stat").read_bytes().rpartition(b")")[2].split()
    return parent, (folder / "cmdline").read_bytes()
