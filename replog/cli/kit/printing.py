"""Print command output: text, tables and JSON to stdout, and notes to stderr.

Strings are printed literally, without markup and with control characters escaped. A failed write to stdout raises an
``OSError`` whose filename is "stdout". Inside ``reporting_result`` it prints a note instead, because the operation has
already taken effect. Failed writes to stderr are ignored.

The rich package is imported on first use, so that a command that prints only JSON starts faster.
"""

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
from pathlib import PurePath
from typing import Any, Literal, TextIO

import attrs
lazy import msgspec
lazy from rich.cells import cell_len
lazy from rich.console import Console, RenderableType
lazy from rich.table import Table
lazy from rich.text import Text

from replog.process.operating_system import stream_error

from .advice import with_endpoints
from .console import shown, shown_in_json
from .log_sink import open_standard_streams
lazy from .plain_console import PlainConsole

STDOUT = "stdout"
PIPE_WIDTH = 200
"""The output width when the stream is not a terminal, so that tables sent to ``grep`` or a file do not wrap at 80."""
SIZES = range(20, 10_000)
"""The accepted values of the COLUMNS and LINES environment variables."""
FOLDED_CHARS_MIN = 20
"""The minimum width of a table column that wraps on a narrow terminal."""
_GAP = 2
_PADDING = re.compile(r"(?: |\x1b\[[0-9;]*m)+$")
"""Matches trailing spaces and the style codes among them. Padding past the terminal's edge would print a blank line."""


def ready_streams() -> None:
    """Ensure that the standard streams are open, and that stdout and stderr block and escape unencodable characters."""
    open_standard_streams()
    for name in ("stdout", "stderr"):
        stream = getattr(sys, name)
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(errors="backslashreplace")
            if not _is_blocking(stream):
                writer = io.BufferedWriter(_BlockingFile(stream.fileno(), "w", closefd=False))
                buffering = stream.line_buffering
                setattr(sys, name, io.TextIOWrapper(writer, stream.encoding, stream.errors, line_buffering=buffering))
    for name in ("COLUMNS", "LINES"):  # the help renderer uses these without validating them
        if not _is_size(os.environ.get(name, "80")):
            del os.environ[name]


class _BlockingFile(io.FileIO):
    """A file whose ``write`` blocks even if the descriptor is non-blocking.

    Some parent processes pass on a non-blocking stdout, and Python then drops output that does not fit in the pipe.
    """

    def write(self, data: Any, /) -> int:
        while (count := super().write(data)) is None:
            select.select([], [self], [])
        return count


def _is_blocking(stream: TextIO) -> bool:
    with suppress(OSError, ValueError):  # the stream may have no descriptor
        return os.get_blocking(stream.fileno())
    return True


def _is_size(text: str) -> bool:
    return re.fullmatch("[0-9]{1,4}", text) is not None and int(text) in SIZES


def stdout_console() -> Console:
    """Return a console for stdout. It respects NO_COLOR and COLUMNS, and writes wide, uncoloured lines to a pipe."""
    return _console(is_stderr=False)


def stderr_console() -> Console:
    """Return a console for stderr, for notes and progress that must stay out of the data on stdout."""
    return _console(is_stderr=True)


def _console(*, is_stderr: bool) -> Console:
    columns = os.environ.get("COLUMNS", "")
    stream = sys.stderr if is_stderr else sys.stdout
    default = None if stream.isatty() else PIPE_WIDTH
    return PlainConsole(is_stderr=is_stderr, width=int(columns) if _is_size(columns) else default)


@contextmanager
def to_stdout() -> Iterator[None]:
    """Flush stdout at the end of the block, and re-raise write errors as an ``OSError`` with the filename "stdout"."""
    try:
        yield
        sys.stdout.flush()
    except OSError as error:
        discard_output(sys.stdout)
        raise stream_error(error, STDOUT) from None


def discard_output(stream: TextIO) -> None:
    """Redirect ``stream`` to ``/dev/null``, so that Python's flush at exit cannot fail and change the exit code."""
    with suppress(OSError, ValueError):
        os.dup2(os.open(os.devnull, os.O_WRONLY), stream.fileno())


def flush_or_discard() -> None:
    """Flush stdout and stderr, discarding output that cannot be written, so that the command keeps its exit code."""
    for stream in (sys.stdout, sys.stderr):
        try:
            stream.flush()
        except OSError, ValueError:
            discard_output(stream)


@contextmanager
def reporting_result(what: str = "it was done") -> Iterator[None]:
    """Wrap the code that prints the result of an operation that has already taken effect.

    If the write to stdout fails, a note goes to stderr and the command still succeeds.

    Args:
        what: The start of that note, stating what took effect.
    """
    try:
        yield
    except OSError as error:
        if error.filename != STDOUT:
            raise
        print_note(f"{what}, but the result could not be written to stdout: {error.strerror}")


def print_text(*parts: RenderableType | tuple[str, str]) -> None:
    """Print human-readable output to stdout, without trailing padding.

    Only table cells wrap. Plain lines do not, because they may contain a command to copy.

    Args:
        parts: The parts of one line, each a string or a ``(text, style)`` pair such as ``("intact", "bold")``.
            Alternatively, a single rich renderable.
    """
    console = stdout_console()
    with to_stdout():
        with console.capture() as capture:
            console.print(_joined(parts), soft_wrap=True)
        for line in capture.get().splitlines():
            print(_PADDING.sub(lambda end: end[0].replace(" ", ""), line))


def print_line(text: str) -> None:
    """Print one line to stdout, without wrapping and with control characters escaped."""
    with to_stdout():
        print(shown(text))


def print_lines(lines: Iterable[str]) -> None:
    """Print each line with ``print_line``, as soon as it is available."""
    for line in lines:
        print_line(line)


def warn(*warnings: str) -> None:
    """Print each warning to stderr."""
    for warning in warnings:
        print_note(f"warning: {warning}")


def print_note(*parts: RenderableType | tuple[str, str]) -> None:
    """Print a note to stderr, ignoring write errors. The line does not wrap, because it may contain a command to copy.

    Args:
        parts: The parts of the line, as for ``print_text``.
    """
    parts = tuple(with_endpoints(part) if isinstance(part, str) else part for part in parts)
    try:
        stderr_console().print(_joined(parts), soft_wrap=True)
    except OSError, MemoryError:  # importing rich failed: out of file descriptors or memory
        with suppress(OSError, ValueError, MemoryError):
            print(*(part[0] if isinstance(part, tuple) else part for part in parts), sep="", file=sys.stderr)


def _joined(parts: tuple[RenderableType | tuple[str, str], ...]) -> RenderableType:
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
    """Create a table in the standard style: bold headings, two spaces between columns and no border.

    Args:
        columns: The headings, in order.
        right: The headings of right-aligned (numeric) columns.
        whole: The headings of columns that must not wrap, such as names to copy.
        title: A title to print above the table.
    """
    table = Table(
        box=None, padding=(0, _GAP, 0, 0), pad_edge=False, header_style="bold", title=title, title_justify="left"
    )
    numeric = set(right)
    unfolded = set(whole)
    for column in columns:
        justify: Literal["left", "right"] = "right" if column in numeric else "left"
        table.add_column(column, justify=justify, overflow="fold", no_wrap=column in unfolded)
    return table


def print_table(table: Table) -> None:
    """Print a table to stdout. Rows overflow a terminal that is narrower than the table's minimum width."""
    least = -_GAP  # no gap after the last column
    for column in table.columns:
        width = _GAP + max(cell_len(shown(str(cell))) for cell in (column.header, *column.cells))
        least += width if column.no_wrap else min(width, FOLDED_CHARS_MIN)
    if least > stdout_console().width:
        table.width = least
    print_text(table)


def print_json(fields: Mapping[str, Any] | Any, *, schema: int = 1, is_line: bool = False) -> None:
    """Print one JSON object whose first key is ``schema``.

    Consumers should check ``schema``. It increases when a key is renamed or changes meaning, but not when one is added.

    Args:
        fields: A mapping, an attrs instance or a msgspec Struct. These types may be nested.
        schema: The version of this command's output format.
        is_line: Whether to print the object on one line, for JSON lines output.
    """
    plain = {"schema": schema, **_plain(fields)}
    with to_stdout():
        print(json_text(plain, indent=None if is_line else 2))


def print_json_with_list(fields: Mapping[str, Any], key: str, items: Iterable[Any]) -> None:
    """Print like ``print_json``, with a list under ``key`` that may not fit in memory. Each item gets one line."""
    opening = json_text({"schema": 1, **_plain(fields), key: []}, indent=2).removesuffix("]\n}")
    separator = ""
    with to_stdout():
        print(opening, end="")
        for item in items:
            print(f"{separator}\n    {json_text(_plain(item))}", end="")
            separator = ","
        print("\n  ]\n}")


def json_text(data: object, *, indent: int | None = None) -> str:
    """Return JSON data as text, with control characters and whatever stdout cannot encode as JSON escapes."""
    is_ascii = (sys.stdout.encoding or "").lower().replace("-", "") != "utf8"
    return shown_in_json(json.dumps(data, indent=indent, ensure_ascii=is_ascii))


def print_result(
    fields: Mapping[str, Any] | Any, *lines: str, is_json: bool, is_line: bool = False, next_step: str = ""
) -> None:
    """Print a command's result: ``fields`` for ``--json``, and otherwise the ``lines`` and the ``next_step``, if any.

    ``is_line`` is as for ``print_json``.
    """
    if is_json:
        print_json(fields, is_line=is_line)
        return
    print_lines(lines)
    if next_step:
        print_note(("next:", "bold"), f"  {next_step}")


def print_labelled(lines: Iterable[tuple[str, str]]) -> None:
    """Print each label and its text on a line, in two columns."""
    for label, text in lines:
        print_text(f"{label:<12} {text}")


def shell_command(*words: object, **variables: object) -> str:
    """Build a shell-quoted command line that the user can copy. Keyword arguments become ``NAME=value`` words.

    For example, ``shell_command("replog", "verify", path)`` or ``shell_command("export", REPLOG_TLS=path)``.
    """
    settings = [f"{name}={shlex.quote(str(value))}" for name, value in variables.items()]
    return " ".join([shlex.join(map(str, words)), *settings])


def _plain(value: Any) -> Any:
    """Convert a value to JSON types. Bytes become hex, and a tuple that defines ``__str__`` (a ballot) a string."""
    match value:
        case tuple() if "__str__" in vars(type(value)):
            return str(value)
        case enum.Enum():
            return value.value
        case bytes():
            return value.hex()
        case PurePath():
            return str(value)
        case Mapping():
            return {str(key): _plain(item) for key, item in value.items()}
        case str() | int() | float() | None:
            return value
        case list() | tuple():
            return [_plain(item) for item in value]
        case set() | frozenset():
            return _plain(sorted(value))
    return {name: _plain(getattr(value, name)) for name in _field_names(value)}


def _field_names(value: object) -> list[str]:
    """Return the public field names of an attrs instance or a msgspec Struct."""
    kind = type(value)
    if attrs.has(kind):
        return [field.name for field in attrs.fields(kind) if not field.name.startswith("_")]
    if issubclass(kind, msgspec.Struct):
        return list(kind.__struct_fields__)
    raise TypeError(f"cannot convert {type(value).__name__} to JSON; use a mapping, an attrs class or a Struct")
