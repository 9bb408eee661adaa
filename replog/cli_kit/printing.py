"""Where output goes and how it looks: data to stdout, notes to stderr, one JSON object for programs.

A string is data: it has no markup, and its control characters are shown. What can't be written on stdout is an error
of a file called "stdout"; where something was done before, only a remark (``done``). Remarks may get lost.

Rich is imported when the first line is printed, not before: a command that prints plain JSON starts faster without.
"""

from __future__ import annotations

import enum
import io
import json
import os
import re
import select
import shlex
import sys
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any, Literal, TextIO

from .console import shown, shown_in_json
from .log_sink import open_standard_streams

if TYPE_CHECKING:
    from rich.console import Console, RenderableType
    from rich.table import Table

STDOUT = "stdout"
PIPE_WIDTH = 200
"""Columns when nobody watches: a table that goes into ``grep`` or a file must not be folded at 80."""
SIZES = range(20, 10_000)
"""What COLUMNS and LINES may say."""
FOLDED_CHARS_MIN = 20
"""A column that gives way on a narrow terminal keeps so much."""
_GAP = 2
_PADDING = re.compile(r"(?: |\x1b\[[0-9;]*m)+$")
"""Blanks at a line's end, with the styles among them: beyond a terminal's edge they would be a line of their own."""


def ready_streams() -> None:
    """Let stdin, stdout and stderr be there, and take every character whatever their encoding is."""
    open_standard_streams()
    for name in ("stdout", "stderr"):
        stream = getattr(sys, name)
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(errors="backslashreplace")
            if not _is_blocking(stream):
                writer = io.BufferedWriter(_Waiting(stream.fileno(), "w", closefd=False))
                buffering = stream.line_buffering
                setattr(sys, name, io.TextIOWrapper(writer, stream.encoding, stream.errors, line_buffering=buffering))
    for name in ("COLUMNS", "LINES"):  # whoever prints help believes them
        if not _is_size(os.environ.get(name, "80")):
            del os.environ[name]


class _Waiting(io.FileIO):
    """Waits until its reader takes more. Some programs leave a stream to their children so that writing to it won't
    wait, and Python then loses what finds no room."""

    def write(self, data: Any, /) -> int:
        while (count := super().write(data)) is None:
            select.select([], [self], [])
        return count


def _is_blocking(stream: TextIO) -> bool:
    with suppress(OSError, ValueError):  # it may be no file
        return os.get_blocking(stream.fileno())
    return True


def _is_size(text: str) -> bool:
    return text.isascii() and text.isdecimal() and len(text) < 5 and int(text) in SIZES


def stdout_console() -> Console:
    """A console for data. NO_COLOR and COLUMNS are respected; a pipe gets unfolded, uncoloured lines."""
    return _console(is_stderr=False)


def stderr_console() -> Console:
    """A console for everything a program that reads stdout must not see."""
    return _console(is_stderr=True)


def _console(*, is_stderr: bool) -> Console:
    from .console import PlainConsole

    columns = os.environ.get("COLUMNS", "")
    stream = sys.stderr if is_stderr else sys.stdout
    default = None if stream.isatty() else PIPE_WIDTH
    return PlainConsole(is_stderr=is_stderr, width=int(columns) if _is_size(columns) else default)


@contextmanager
def to_stdout() -> Iterator[None]:
    """What is printed inside is written when the block ends, or an ``OSError`` of the file "stdout" says why not."""
    try:
        yield
        sys.stdout.flush()
    except OSError as error:
        leave(sys.stdout)
        raise OSError(error.errno, error.strerror, STDOUT) from None


def leave(stream: TextIO) -> None:
    """Point it elsewhere, or the interpreter's own flush at exit would complain again, with a code of its own."""
    with suppress(OSError, ValueError):
        os.dup2(os.open(os.devnull, os.O_WRONLY), stream.fileno())


def leave_what_is_full() -> None:
    """What is still to be written is written, or lost; the exit code is that of the command."""
    for stream in (sys.stdout, sys.stderr):
        try:
            stream.flush()
        except (OSError, ValueError):
            leave(stream)


@contextmanager
def done(what: str = "it was done") -> Iterator[None]:
    """Around the telling of what came of it: that it can't be told does not undo it, and is a remark."""
    try:
        yield
    except OSError as error:
        if error.filename != STDOUT:
            raise
        note(f"{what}, but stdout takes no answer: {error.strerror}")


def print_text(*parts: RenderableType | tuple[str, str], text: RenderableType | None = None) -> None:
    """Print data for a person on stdout, without the blanks that pad a table.

    Only cells are folded: a sentence may have a command in it that somebody copies.

    Parameters
    ----------
    parts: of one line: a string as it is, or with its style, ``("intact", "bold")``; or one thing of rich's.
    text: one more part, passed by keyword.
    """
    parts = parts if text is None else (*parts, text)
    console = stdout_console()
    with to_stdout():
        with console.capture() as capture:
            console.print(_joined(parts), soft_wrap=True)
        for line in capture.get().splitlines():
            print(_PADDING.sub(lambda end: end[0].replace(" ", ""), line))


def print_line(text: str) -> None:
    """Print one line of data on stdout, never folded."""
    with to_stdout():
        print(shown(text))


def note(*parts: RenderableType | tuple[str, str], text: RenderableType | None = None) -> None:
    """Print a remark on stderr, or nothing where nothing can be printed; never folded: somebody may copy a command.

    Parameters
    ----------
    parts: see ``print_text``.
    text: one more part, passed by keyword.
    """
    parts = parts if text is None else (*parts, text)
    try:
        stderr_console().print(_joined(parts), soft_wrap=True)
    except (OSError, MemoryError):  # rich can't be loaded: too many files are open, or too little memory is left
        with suppress(OSError, ValueError, MemoryError):
            print(*(part[0] if isinstance(part, tuple) else part for part in parts), sep="", file=sys.stderr)


def _joined(parts: tuple[RenderableType | tuple[str, str], ...]) -> RenderableType:
    from rich.text import Text

    line = Text()
    for part in parts:
        match part:
            case str():
                line.append(shown(part))
            case (str() as text, style):
                line.append(shown(text), style)
            case _:
                return part
    return line


def new_table(*columns: str, right: Iterable[str] = (), whole: Iterable[str] = (), title: str | None = None) -> Table:
    """A table in the project's one look: capital headings, two spaces between columns, no frame.

    Parameters
    ----------
    columns: headings, in order.
    right: those of them that hold numbers and are aligned right.
    whole: those of them that hold names to copy, and are never folded.
    """
    from rich.table import Table

    table = Table(
        box=None, padding=(0, _GAP, 0, 0), pad_edge=False, header_style="bold", title=title, title_justify="left"
    )
    numeric, unfolded = set(right), set(whole)
    for column in columns:
        justify: Literal["left", "right"] = "right" if column in numeric else "left"
        table.add_column(column, justify=justify, overflow="fold", no_wrap=column in unfolded)
    return table


def print_table(table: Table) -> None:
    """Print a table on stdout; where a terminal is too narrow for it, its rows run over the edge."""
    from rich.cells import cell_len

    least = -_GAP  # none behind the last one
    for column in table.columns:
        width = _GAP + max(cell_len(shown(str(cell))) for cell in (column.header, *column.cells))
        least += width if column.no_wrap else min(width, FOLDED_CHARS_MIN)
    if least > stdout_console().width:
        table.width = least
    print_text(table)


def print_json(fields: Mapping[str, Any] | Any, *, schema: int = 1, is_line: bool = False) -> None:
    """Print one JSON object whose first key is ``schema``.

    A reader checks ``schema``: it rises when a key is renamed or changes meaning, not when one is added.

    Parameters
    ----------
    fields: a mapping, an attrs instance or a msgspec Struct; values may be nested ones of these.
    schema: version of this command's object.
    is_line: on one line, for streams of objects.
    """
    plain = {"schema": schema, **_plain(fields)}
    is_ascii = (sys.stdout.encoding or "").lower().replace("-", "") != "utf8"
    with to_stdout():
        print(shown_in_json(json.dumps(plain, indent=None if is_line else 2, ensure_ascii=is_ascii)))


def typed(*words: object, **variables: object) -> str:
    """A command, or the variables that others need, to be copied into a shell: whatever folders are called.

    ``typed("replog", "verify", path)``; ``typed("export", REPLOG_TLS=path)``.
    """
    settings = [f"{name}={shlex.quote(str(value))}" for name, value in variables.items()]
    return " ".join([shlex.join(map(str, words)), *settings])


def _plain(value: Any) -> Any:
    """Reduce a value to what JSON has. Bytes become hex, and a tuple with a text of its own (a ballot) that text."""
    match value:
        case tuple() if "__str__" in vars(type(value)):
            return str(value)
        case enum.Enum():
            return value.value
        case bytes():
            return value.hex()
        case Mapping():
            return {str(key): _plain(item) for key, item in value.items()}
        case str() | int() | float() | None:
            return value
        case list() | tuple() | set() | frozenset():
            items = sorted(value) if isinstance(value, set | frozenset) else value
            return [_plain(item) for item in items]
    return {name: _plain(getattr(value, name)) for name in _field_names(value)}


def _field_names(value: object) -> list[str]:
    """Public fields of an attrs instance or a msgspec Struct."""
    import attrs
    import msgspec

    kind = type(value)
    if attrs.has(kind):
        return [field.name for field in attrs.fields(kind) if not field.name.startswith("_")]
    if issubclass(kind, msgspec.Struct):
        return list(kind.__struct_fields__)
    raise TypeError(f"{type(value).__name__} has no JSON form: make it a mapping, an attrs class or a Struct")
