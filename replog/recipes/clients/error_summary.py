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
    members = list(leaves(error))
    texts = []
    for member in members[:GROUP_MEMBERS_MAX]:
        text = _one(member)
        cause = member.__cause__ or (None if member.__suppress_context__ else member.__context__)
        if isinstance(cause, Exception) and depth < CAUSES_MAX:
            text = f"{text[:_MESSAGE_LENGTH_MAX]}, caused by {summarize(cause, depth + 1)}"
        elif len(members) > 1:
            text = text[:_MESSAGE_LENGTH_MAX]
        texts.append(text)
    omitted = len(members) - len(texts)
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
