"""Interrupt an operation at each of its steps in turn, as ``kill -9`` would."""

import os
import sys
from collections.abc import Callable, Iterator
from itertools import count
from pathlib import Path

STEPS = frozenset({"open", "os.mkdir", "os.remove", "os.rename", "os.rmdir", "os.truncate"})
"""The audit events that Python raises before a file system call."""
_KILLED = 77


def killed_at_each_step(work: Callable[[], object], folder: Path) -> Iterator[int]:
    """Run ``work`` in a child that exits before its first step in ``folder``, then before its second, and so on.

    Yield the step number after each interrupted run. The last child completes, and is not yielded.
    """
    for step in count(1):
        child = os.fork()
        if not child:
            _die_before(step, str(folder))
            os._exit(_ended(work))
        code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        if code == 0:
            return
        assert code == _KILLED, f"without being killed, it ended with {code} at step {step}"
        yield step


def _die_before(step: int, folder: str) -> None:
    left = step

    def on_step(event: str, arguments: tuple[object, ...]) -> None:
        nonlocal left
        if event in STEPS and str(arguments[0]).startswith(folder):
            left -= 1
            if not left:
                os._exit(_KILLED)

    sys.addaudithook(on_step)


def _ended(work: Callable[[], object]) -> int:
    try:
        work()
    except BaseException as error:
        print(repr(error), file=sys.stderr)
        return 1
    return 0
