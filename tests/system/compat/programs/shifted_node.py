"""Run a node whose log time is shifted: ``shifted_node.py SHIFT_MS serve ...``. It needs release 0.5 or later.

Only the server's clock is shifted, because the code fingerprint compares the real clock with the times of files.
"""

import runpy
import sys
import time
from types import SimpleNamespace

from replog.node import server

if __name__ == "__main__":
    shift_ns = int(sys.argv.pop(1)) * 10**6
    server.time = SimpleNamespace(**vars(time) | {"time_ns": lambda: time.time_ns() + shift_ns})
    runpy.run_module("replog", run_name="__main__")
