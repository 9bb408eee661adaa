"""A run of many windows that ends early: those that are finished are shown and written, as if they were all."""

from __future__ import annotations

import signal
from collections.abc import Iterator, Sequence, Sized
from contextlib import contextmanager

from replog import ReplogError
from replog.cli_kit import ExitCode, note

from .errors import ChildFailed

INTERRUPTED = "interrupted: what came after is not measured"


@contextmanager
def keep_found(found: Sized, failures: list[str]) -> Iterator[None]:
    """Ctrl-C, or an error, ends what is measured inside, and the whole command only if nothing was ``found`` yet.

    It is told, and put among the ``failures``.
    """
    try:
        yield
    except BaseException as error:
        if _is_interrupt(error):
            if not found:
                raise KeyboardInterrupt from error
            failures.append(INTERRUPTED)
        elif found and isinstance(error, ReplogError):
            failures.append(f"failed, and what came after is not measured: {error}")
        else:
            raise
        note(failures[-1])


def end_as_interrupted() -> None:
    """Let ``kill`` and ``timeout`` do what Ctrl-C does: by themselves they would leave the clusters' data behind."""
    if signal.getsignal(signal.SIGINT) is signal.default_int_handler:  # or nobody would hear either
        signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))


def _is_interrupt(error: BaseException | None) -> bool:
    """Whether Ctrl-C began it: a store that is struck in a write says that the write failed."""
    if isinstance(error, BaseExceptionGroup):
        return any(map(_is_interrupt, error.exceptions))
    return error is not None and (isinstance(error, KeyboardInterrupt) or _is_interrupt(error.__context__))


def exit_code(failures: Sequence[str]) -> int:
    """That of an interrupt, that of a failed child if any window gave no result, or 0."""
    if INTERRUPTED in failures:
        return ExitCode.INTERRUPTED
    return ChildFailed.exit_code if failures else ExitCode.OK
