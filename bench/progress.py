"""Report a benchmark's progress on stderr."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

lazy from rich.progress import BarColumn, Progress, TextColumn, TimeElapsedColumn, TimeRemainingColumn

from replog.cli.kit import print_note, stderr_console

type Step = Callable[[str], None]
"""A progress callback, called with a description before each measurement starts."""


@contextmanager
def progress(title: str, steps: int) -> Iterator[Step]:
    """Yield a progress callback that updates a bar on a terminal, and otherwise prints one line per step."""
    console = stderr_console()
    if not console.is_terminal:
        yield _lines(title, steps)
        return
    columns = (TextColumn("{task.description}"), BarColumn(), TimeElapsedColumn(), TimeRemainingColumn())
    with Progress(*columns, console=console, transient=True, redirect_stdout=False) as bar:
        task = bar.add_task(title, total=steps)
        begun = iter(range(steps + 1))

        def step(text: str) -> None:
            bar.update(task, description=f"{title}: {text}", completed=next(begun, steps))

        yield step


def _lines(title: str, steps: int) -> Step:
    numbers = iter(range(1, steps + 1))
    return lambda text: print_note(f"{title} {next(numbers, steps)}/{steps}: {text}")
