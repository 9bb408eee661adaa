"""Summarizes the exception of a job's block in one line, with the members of groups and with its causes."""

import sys
import traceback
from pathlib import PurePath
from typing import Final

from replog.errors import leaves

CAUSES_MAX: Final = 4
GROUP_MEMBERS_MAX: Final = 5
_MESSAGE_LENGTH_MAX: Final = 300
"""The length of one message among several. A long one must not push the others out of ``Job.error``."""
_LIBRARIES: Final = sys.stdlib_module_names | {"replog", "trio", "anyio"}


def summarize(error: BaseException, depth: int = 0) -> str:
    """Return a text such as ``ConnectError: no route, caused by OSError: down; TimeoutError in send (a.py:7)``."""
    members = list(leaves(error))[:GROUP_MEMBERS_MAX]
    texts = []
    for member in members:
        cause = member.__cause__ or (None if member.__suppress_context__ else member.__context__)
        has_cause = isinstance(cause, Exception) and depth < CAUSES_MAX
        text = _one(member)[: _MESSAGE_LENGTH_MAX if has_cause or len(members) > 1 else None]
        texts.append(f"{text}, caused by {summarize(cause, depth + 1)}" if cause and has_cause else text)
    omitted = sum(1 for _ in leaves(error)) - len(members)
    return "; ".join(dict.fromkeys(texts)) + (f"; and {omitted} more" if omitted else "")


def _one(error: BaseException) -> str:
    """Return the class and message of an exception. Without a message, name the place that raised it."""
    lines = traceback.format_exception_only(error)
    text = next((line for line in lines if not line.startswith(" ")), lines[0]).strip()  # a SyntaxError quotes code
    if ":" in text:
        return text
    for frame, line in reversed(list(traceback.walk_tb(error.__traceback__))):
        if str(frame.f_globals.get("__name__")).partition(".")[0] not in _LIBRARIES:
            return f"{text} in {frame.f_code.co_name} ({PurePath(frame.f_code.co_filename).name}:{line})"
    return text
