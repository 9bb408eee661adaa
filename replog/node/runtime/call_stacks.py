"""``CallStack`` is where a call of the application stands, in a live thread or in a dump of ``faulthandler``."""

import os
import re
import sys
from collections.abc import Iterable
from itertools import takewhile
from pathlib import PurePath
from traceback import walk_stack
from typing import Final, NamedTuple

from replog import storage
from replog.apply.checks.call_sites import is_application_file, is_interruptible_file
from replog.apply.execution import running_call
from replog.apply.execution.incidents import REASON_CHARACTERS_MAX

_STORAGE_FOLDER: Final = os.path.dirname(storage.__file__) + os.sep
_DEBUGGER_FILES: Final = ("bdb.py", "pydevd.py")
_DUMPED_FRAME: Final = re.compile(r'File "(.*)", line (\d+) in (.*)')


class Place(NamedTuple):
    """One frame."""

    file: str
    line: int
    function: str

    def __str__(self) -> str:
        return f"{self.function} ({PurePath(self.file).name}:{self.line})"


class CallStack(NamedTuple):
    """The frames of a call, innermost first."""

    places: list[Place]

    @property
    def is_in_storage(self) -> bool:
        """Whether the call reads replog's store, where it may wait for the disk or meet a damaged page."""
        return bool(self.places) and self.places[0].file.startswith(_STORAGE_FOLDER)

    @property
    def is_debugged(self) -> bool:
        return any(os.path.basename(place.file) in _DEBUGGER_FILES for place in self.places)

    def overrun_text(self, limit_s: float) -> str:
        return self.text(f"ran for more than {limit_s:g} s; split its work, or raise [node] command_limit_s")

    def text(self, deed: str) -> str:
        """Say that the application's outermost function did ``deed``, and name its innermost one too."""
        written = [place for place in self.places if not place.file.startswith("<")]
        foreign = [place for place in written if is_interruptible_file(place.file)]
        own = [place for place in foreign if is_application_file(place.file)] or foreign
        if not own:
            subject = "the call"
        elif own[0] == own[-1]:
            subject = str(own[0])
        else:
            subject = f"{own[-1]}, in {own[0]},"
        return f"{subject} {deed}"[:REASON_CHARACTERS_MAX]


def live_stack(thread: int) -> CallStack:
    """Return the stack of the call that a thread of this process is running."""
    innermost = sys._current_frames().get(thread)
    frames = walk_stack(innermost) if innermost else ()
    return _above_wrapper(Place(frame.f_code.co_filename, line or 0, frame.f_code.co_name) for frame, line in frames)


def dumped_stack(dump: str, thread: int) -> CallStack:
    """Return the stack that ``faulthandler`` wrote for a signal, or for a crash of ``thread``. It may be empty."""
    section = re.search(rf"^(?:Stack|Current thread 0x0*{thread:x})\b.*\n((?:  .*\n)+)", dump, re.MULTILINE)
    frames = _DUMPED_FRAME.findall(section[1] if section else "")
    return _above_wrapper(Place(file, int(line), function) for file, line, function in frames)


def _above_wrapper(places: Iterable[Place]) -> CallStack:
    """Leave out the frames that have led to the call, such as those of the event loop."""
    return CallStack(list(takewhile(lambda place: place.file != running_call.__file__, places)))
