"""Warm the operating system's page cache with the state file, in the background.

With a cold cache, each random key costs a disk read on the event loop, and a busy node stays slow for minutes. A
snapshot needs a read for each leaf. Reading the whole file takes seconds. The reads use neither LMDB's map nor a
transaction, so no flush waits for them.
"""

import os
import sys
import threading
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from replog.process.cgroup import available_memory_bytes
from replog.process.operating_system import disable_read_ahead
from replog.process.thread_start import start_thread

PIECE_BYTES: Final = 256 * 1024
"""The size of one read. A log write on the same disk waits for at most one."""


def start_warming(data_path: Path, used_bytes: int, stop: threading.Event) -> None:
    """Run ``warm_cache`` in a thread that nothing waits for."""
    with suppress(RuntimeError):  # the process is at its limit of threads
        start_thread("replog-warm", partial(warm_cache, data_path, used_bytes, stop))


def warm_cache(data_path: Path, used_bytes: int, stop: threading.Event) -> None:
    """Read the first ``used_bytes`` of a state file, unless they exceed half of the available memory.

    The reading ends early when ``stop`` is set or the file is replaced. It also ends at an error, which the node
    reports if it ever needs that page.
    """
    if sys.platform == "linux" and used_bytes <= available_memory_bytes() // 2:
        with suppress(OSError, MemoryError), data_path.open("rb", buffering=0) as file:
            # Read-ahead would cache the file in large units (folios), which makes each later write of a page costlier.
            # Linux continues another reader's read-ahead despite this advice, so the pieces are also read backwards.
            disable_read_ahead(file.fileno())
            for offset in reversed(range(0, used_bytes, PIECE_BYTES)):
                if stop.is_set() or not os.fstat(file.fileno()).st_nlink:
                    return
                os.pread(file.fileno(), min(PIECE_BYTES, used_bytes - offset), offset)
