"""The display of a command that polls the cluster until Ctrl-C."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial

from rich.console import RenderableType
from rich.live import Live

from replog.cli.kit.printing import print_text, stdout_console


@contextmanager
def live_view(*, is_json: bool) -> Iterator[Callable[[RenderableType], None]]:
    """Yield a function that shows a picture. On a terminal, each picture replaces the previous one.

    With ``is_json``, the terminal is left alone, because the caller prints lines.
    """
    console = stdout_console()
    if console.is_terminal and not is_json:
        with Live(console=console, auto_refresh=False) as live:
            yield partial(live.update, refresh=True)
    else:
        yield print_text
