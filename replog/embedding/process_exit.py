"""End the process when its embedded replica, or a store on it, fails (``open_replica(exit_on_failure=True)``).

A web server outlives the task that holds the replica. Even when asked to stop, it waits for its open responses and then
exits with code 0. So the process is ended directly, and its supervisor restarts it.
"""

import os
import sys
import time
from contextlib import suppress
from typing import Final, NoReturn

from replog.errors import ReplogError, leaves
from replog.process.thread_start import start_thread

EXIT_GRACE_S: Final = 5.0
"""How long the cancelled block and the failed replica may take to clean up before the process ends."""
_STORE_FAILURE: Final = "_replog_has_stopped_store"


def mark_store_failure(error: BaseException) -> None:
    """Make the error that has stopped a store end the process, if it also leaves the replica's block."""
    for leaf in leaves(error):
        vars(leaf)[_STORE_FAILURE] = True


def store_failure_in(error: BaseException | None) -> BaseException | None:
    """Return the marked exception in ``error``, which may be a group."""
    if error is None:
        return None
    return next((leaf for leaf in leaves(error) if _STORE_FAILURE in vars(leaf)), None)


def exit_soon(error: BaseException) -> None:
    """End the process after ``EXIT_GRACE_S``, even if its event loop or its disk hangs."""

    def exit_after_grace() -> None:
        time.sleep(EXIT_GRACE_S)
        _exit(error)

    try:
        start_thread("replog exit", exit_after_grace)
    except RuntimeError:  # no thread can be started
        _exit(error)


def exit_now(error: BaseException) -> NoReturn:
    """Flush the standard streams and end the process."""
    for stream in (sys.stdout, sys.stderr):
        with suppress(Exception):
            stream.flush()
    _exit(error)


def _exit(error: BaseException) -> NoReturn:
    code = error.exit_code if isinstance(error, ReplogError) else 1
    what = "the embedded replica" if store_failure_in(error) is None else "a store"
    line = f"replog: exiting with code {code}, because {what} failed: {type(error).__name__}: {error}\n"
    line += "".join(f"{note}\n" for note in getattr(error, "__notes__", ()))
    with suppress(OSError):
        os.write(2, line.encode(errors="replace"))
    os._exit(code)
