"""Show the progress of a long operation on stderr: a bar on a terminal, and periodic lines otherwise."""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

lazy from rich.live import Live
lazy from rich.progress import BarColumn, DownloadColumn, Progress, TextColumn, TransferSpeedColumn

from replog.cli.kit.printing import print_note, stderr_console
from replog.cli.kit.signals import cleaning_up_on_termination

_LINE_EVERY_S = 5.0
_MIB = 2**20


@contextmanager
def bytes_progress(what: str) -> Iterator[Callable[[int, int], None]]:
    """Yield a progress callback that takes the number of bytes done and the total. ``what`` labels the output."""
    console = stderr_console()
    if not console.is_terminal:
        show = text_progress()
        yield lambda done, total: show(f"{what}: {done / _MIB:,.0f} of {total / _MIB:,.0f} MiB")
        return
    columns = (TextColumn("{task.description}"), BarColumn(), DownloadColumn(), TransferSpeedColumn())
    with Progress(*columns, console=console, transient=True) as bar:
        task = bar.add_task(what, total=None)
        yield lambda done, total: bar.update(task, completed=done, total=total)


def text_progress() -> Callable[[str], None]:
    """Return a progress callback that takes a line of text, and prints one such line now and then."""
    printed_s = time.monotonic()

    def show(text: str) -> None:
        nonlocal printed_s
        if time.monotonic() >= printed_s + _LINE_EVERY_S:
            printed_s = time.monotonic()
            print_note(text)

    return show


@contextmanager
def noting_interruption(consequence: str) -> Iterator[None]:
    """Print ``consequence`` if Ctrl-C or SIGTERM ends the block."""
    with cleaning_up_on_termination():
        try:
            yield
        except (KeyboardInterrupt, BaseExceptionGroup) as error:
            if isinstance(error, KeyboardInterrupt) or error.subgroup(KeyboardInterrupt):
                print_note(("note:", "bold"), f"  {consequence}")
            raise


@contextmanager
def rows_progress(what: str, *, may_redraw: bool) -> Iterator[Callable[[int], None]]:
    """Yield a progress callback that takes the number of rows done. Without ``may_redraw``, it prints lines."""
    with _status_line(may_redraw=may_redraw) as show:
        yield lambda rows: show(f"{what}: {rows:,} rows")


@contextmanager
def passes_progress() -> Iterator[Callable[[str, int, int], None]]:
    """Yield a progress callback that takes the description of a pass, the number of rows done and their total."""
    with _status_line(may_redraw=True) as show:
        yield lambda what, done, total: show(f"{what}: {done:,} of {total:,} rows")


@contextmanager
def _status_line(*, may_redraw: bool) -> Iterator[Callable[[str], None]]:
    console = stderr_console()
    if console.is_terminal and may_redraw:
        with Live(console=console, transient=True, redirect_stdout=False, redirect_stderr=False) as live:
            yield live.update
    else:
        yield text_progress()
