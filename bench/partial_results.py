"""Keep the completed measurements when Ctrl-C or an error ends a benchmark early."""

import signal
from collections.abc import Iterator, Sequence, Sized
from contextlib import contextmanager

from replog import ReplogError
from replog.cli.kit import ExitCode, print_note

from .errors import ChildFailed

INTERRUPTED = "interrupted: the remaining measurements were skipped"


@contextmanager
def keep_partial_results(found: Sized, failures: list[str]) -> Iterator[None]:
    """Suppress Ctrl-C or a ``ReplogError`` in the block if ``found`` already holds results, so that they can be saved.

    The cause is printed and appended to ``failures``. If ``found`` is empty, the exception propagates.
    """
    try:
        yield
    except BaseException as error:
        if _is_interrupt(error):
            if not found:
                raise KeyboardInterrupt from error
            failures.append(INTERRUPTED)
        elif found and isinstance(error, ReplogError):
            failures.append(f"failed, so the remaining measurements were skipped: {error}")
        else:
            raise
        print_note(failures[-1])


def treat_sigterm_as_interrupt() -> None:
    """Treat SIGTERM like Ctrl-C, so that ``kill`` and ``timeout`` do not leave the clusters' data behind."""
    if signal.getsignal(signal.SIGINT) is signal.default_int_handler:  # Otherwise SIGTERM could end up ignored.
        signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))


def _is_interrupt(error: BaseException | None) -> bool:
    """Return whether Ctrl-C caused the error. A store that is interrupted mid-write reports a write failure instead."""
    if isinstance(error, BaseExceptionGroup):
        return any(map(_is_interrupt, error.exceptions))
    return error is not None and (isinstance(error, KeyboardInterrupt) or _is_interrupt(error.__context__))


def exit_code(failures: Sequence[str]) -> int:
    """Return the process exit code: the interrupt code after Ctrl-C, ``ChildFailed``'s code after a failure, else 0."""
    if INTERRUPTED in failures:
        return ExitCode.INTERRUPTED
    return ChildFailed.exit_code if failures else ExitCode.OK
