"""Recognize an exception from a signal handler, with which a task queue enforces a task's time limit.

Python runs a handler between any two instructions of the main thread, and the handler may raise any class. So an
``except`` clause cannot tell that exception from a failure of its own block. The traceback can: it has the handler's
frame, and one of the handler's arguments is the frame that it interrupted.
"""

import inspect
import signal
import threading
import traceback
from itertools import pairwise
from types import FrameType


def raise_if_from_signal_handler(error: BaseException) -> None:
    """Raise ``error``, or the cause that it wraps, if a signal handler has raised it."""
    if threading.current_thread() is threading.main_thread():
        for one in (error, error.__cause__ or error):
            if any(_is_handler(*pair) for pair in pairwise(frame for frame, _ in traceback.walk_tb(one.__traceback__))):
                raise one


def _is_handler(caller: FrameType, frame: FrameType) -> bool:
    names, rest, _, values = inspect.getargvalues(frame)
    if any(name not in values for name in names):  # it has deleted an argument, so the slower search must decide
        return any(getattr(signal.getsignal(one), "__code__", None) is frame.f_code for one in signal.valid_signals())
    further = values.get(rest or "")
    arguments = [*map(values.get, names)]
    if type(further) is tuple:
        arguments += further
    return any(one is caller for one in arguments)
