"""A service whose calls get stuck, crash or fork."""

import ctypes
import os
import re
import time
from datetime import timedelta

import replog


def culprit(how):
    print("culprit", how, flush=True)
    if how == "pattern":  # it holds the GIL, but unlike a real one uses no CPU time
        ctypes.PyDLL(None).sleep(1000)
    elif how == "sleep":
        time.sleep(1000)
    elif how == "crash":
        ctypes.string_at(0)
    elif how == "exit":
        os._exit(1)


class Runaway(replog.Service):
    counts = replog.Table[str, int]()

    @replog.command
    def work(self, how: str) -> int:
        culprit(how)
        self.counts[how] = self.counts.get(how, 0) + 1
        return self.counts[how]

    @replog.command
    def later(self, how: str) -> None:
        self.after(timedelta(seconds=0.2), self.work, how)

    @replog.query
    def look(self, how: str) -> int:
        culprit(how)
        return os.getpid()

    @replog.command
    def fork(self) -> int:
        if not (child := os.fork()):
            os._exit(7)
        return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])


def names_culprit(text, method):
    return re.search(rf"{method} \(runaway_service.py:\d+\), in culprit \(runaway_service.py:\d+\),", text)
