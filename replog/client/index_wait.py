"""Decides whether to repeat a call that has had no effect, because an index that it needs is not ready."""

from typing import Final

from replog.errors import CommandFailed, IndexNotReady, Unavailable

INDEX_PAUSE_S: Final = 0.25
"""The pause between two attempts. The last attempt gets at least as much time."""
_PREFIX: Final = f"{IndexNotReady.__name__}: "


def raise_unless_repeatable(error: BaseException, left_s: float) -> None:
    """Return if the call may be sent again after ``INDEX_PAUSE_S``. Otherwise raise its error.

    Raises:
        Unavailable: The index is not ready, and the call has too little time left.
    """
    if not isinstance(error, CommandFailed) or not error.text.startswith(_PREFIX):
        raise error
    if left_s < 2 * INDEX_PAUSE_S:
        raise Unavailable(f"{error.text.removeprefix(_PREFIX)}.") from None
