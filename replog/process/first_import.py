"""Records what the program had already imported when it imported replog.

The code fingerprint uses this to tell whether a file changed before or after it was imported. ``replog/__init__.py``
imports this module first. It uses only built-in modules, which no file in the working directory can shadow.
"""

from __future__ import annotations

import sys
import time


def _running_modules() -> dict[str, object]:
    try:
        raise RuntimeError
    except RuntimeError as error:  # ``inspect.currentframe`` takes too long to import
        frame = None if error.__traceback__ is None else error.__traceback__.tb_frame
    running: dict[str, object] = {}
    while frame is not None:
        if frame.f_code.co_name == "<module>":
            running[frame.f_code.co_filename] = frame.f_code
        frame = frame.f_back
    return running


IMPORTED_AT_NS = time.time_ns()
"""The wall-clock time at which replog was imported."""
EARLY_MODULES = frozenset(sys.modules)
"""The names of the modules that were imported by then."""
RUNNING_MODULES = _running_modules()
"""The code of the modules whose bodies were running then, by file name."""
