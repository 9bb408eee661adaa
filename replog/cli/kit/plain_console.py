"""A rich console that prints strings literally, to prevent markup and terminal escape injection.

Markup is not interpreted, and control characters are printed as escape sequences. Apply styles with ``rich.text.Text``.
"""

import os
import sys
from collections.abc import Iterable
from contextlib import suppress
from typing import Any, TextIO

from rich.console import Console, ConsoleOptions, RenderableType
from rich.segment import Segment
from rich.text import Text

from .console import shown


class PlainConsole(Console):
    """A console without markup that escapes control characters. Write errors on stderr are ignored.

    Args:
        is_stderr: Whether to write to stderr instead of stdout.
        width: The width in columns, or None for the terminal's width.
    """

    def __init__(self, *, is_stderr: bool, width: int | None) -> None:
        file: Any = _BestEffortStream(sys.stderr) if is_stderr else None
        sizes = ("COLUMNS", "LINES")  # rich would use these without validating them
        environ = {name: text for name, text in os.environ.items() if name not in sizes}
        super().__init__(file=file, width=width, highlight=False, markup=False, emoji=False, _environ=environ)

    def render_str(self, text: str, **how: Any) -> Text:
        """Escape ``text`` before rich measures it, because escape sequences take up width in a table cell."""
        return super().render_str(shown(text), **how)

    def render(self, renderable: RenderableType, options: ConsoleOptions | None = None) -> Iterable[Segment]:
        """Escape control characters in every rendered segment, which covers ``Text`` objects built by callers."""
        for segment in super().render(renderable, options):
            yield segment if segment.control else Segment(shown(segment.text, is_line=False), segment.style)


class _BestEffortStream:
    """A stream wrapper that ignores write errors, such as a closed pipe or a full disk."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)

    def write(self, text: str) -> int:
        with suppress(OSError, ValueError):
            self._stream.write(text)
        return len(text)

    def flush(self) -> None:
        with suppress(OSError, ValueError):
            self._stream.flush()
