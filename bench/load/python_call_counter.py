"""Count the Python calls and task steps of a process, for ``bench calls``.

The benchmark installs this file as ``sitecustomize``, so it runs in every Python process that it starts. Each process
listens on the Unix socket ``PID.sock`` beside the file, and sends its counts as JSON on each connection.
"""

import inspect
import json
import os
import socket
import sys
import threading
from collections import defaultdict
from pathlib import Path
from types import FrameType

_AWAITS = inspect.CO_COROUTINE | inspect.CO_ITERABLE_COROUTINE | inspect.CO_ASYNC_GENERATOR


class Probe:
    """A trace function's counts. A resumed generator or coroutine counts as a call, and a C function does not.

    Attributes:
        calls: The number of calls, by file and function name.
        task_steps: How often an event loop resumed a task, that is, a coroutine that no other coroutine awaits.
    """

    def __init__(self) -> None:
        self.calls: defaultdict[tuple[str, str], int] = defaultdict(int)
        self.task_steps = 0

    def trace(self, frame: FrameType, _event: str, _argument: object) -> None:
        """Count one call. Returning None keeps the interpreter from reporting the function's lines."""
        code = frame.f_code
        self.calls[code.co_filename, code.co_qualname] += 1
        if code.co_flags & inspect.CO_COROUTINE and (caller := frame.f_back) and not caller.f_code.co_flags & _AWAITS:
            self.task_steps += 1

    def serve(self, listener: socket.socket) -> None:
        """Send the counts to each connection, forever."""
        sys.settrace(None)
        while True:
            connection, _ = listener.accept()
            calls = [[*function, count] for function, count in self.calls.copy().items()]
            with connection:
                connection.sendall(json.dumps({"calls": calls, "task_steps": self.task_steps}).encode())


def _install() -> None:
    probe = Probe()
    listener = socket.socket(socket.AF_UNIX)
    listener.bind(str(Path(__file__).with_name(f"{os.getpid()}.sock")))
    listener.listen()
    threading.Thread(target=probe.serve, args=(listener,), name="call probe", daemon=True).start()
    threading.settrace(probe.trace)
    sys.settrace(probe.trace)


if __name__ == "sitecustomize":
    _install()
