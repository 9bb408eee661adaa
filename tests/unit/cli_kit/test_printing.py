"""Printed data is never interpreted as markup or control sequences, and a failed print does not hide a result."""

import io
import json
import os
import re
import select
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from replog.cli.kit import new_table, print_json, print_line, print_note, print_table, print_text, reporting_result, run
from replog.cli.kit.console import shown
from replog.cli.kit.printing import stdout_console

HOSTILE = [
    "[/]",
    "[bold]loud[/]",
    "[link=http://x]y[/link]",
    ":tea:",
    "\x1b[2J\x1b]0;title\x07",
    "\x9b31m",
    "a\rb\nc\td",
    "\u202etxt.exe",
    "\u2028line",
    "\ud800half",
    "\udcffbyte",
]
MOVES = set(map(chr, [*range(10), *range(11, 32), *range(127, 160), 0x202E, 0x2028]))


class Terminal(io.TextIOWrapper):
    def isatty(self) -> bool:
        return True


def as_shown(text: str) -> str:
    return shown(text).strip()


@pytest.mark.parametrize("text", HOSTILE, ids=ascii)
def test_markup_is_printed_literally_and_control_characters_are_escaped(
    text: str, capsys: pytest.CaptureFixture[str]
) -> None:
    """Text, cells, headings, titles and notes show markup literally and escape control characters."""
    table = new_table("NAME", text, title=text)
    table.add_row(text, "after")
    print_table(table)
    print_text(text)
    print_text(("styled", "bold"), " ", (text, "red"))
    print_line(text)
    print_note(text)
    print_note(("next:", "bold"), f" {text}")
    output = capsys.readouterr()
    assert output.out.count(as_shown(text)) >= 6
    assert output.err.count(as_shown(text)) == 2
    assert not MOVES & set(output.out + output.err)


@pytest.mark.parametrize("text", HOSTILE, ids=ascii)
def test_control_characters_are_escaped_on_a_terminal(text: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Control characters in data are escaped on a terminal too, where rich emits its own colour codes."""
    from rich.text import Text

    raw = io.BytesIO()
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setattr(sys, "stdout", Terminal(raw, encoding="utf-8", write_through=True))
    table = new_table("NAME")
    table.add_row(text)
    table.add_row(Text(text))
    print_text(table)
    print_text(Text(text))
    written = re.sub(r"\x1b\[[0-9;]*m", "", raw.getvalue().decode())  # bold headings
    assert as_shown(text) in written
    assert not MOVES & set(written)


def test_a_printed_command_is_never_wrapped(monkeypatch: pytest.MonkeyPatch) -> None:
    """A printed command is never wrapped, because a shell would run the first line of a pasted command by itself."""
    from rich.console import Group
    from rich.text import Text

    command = f"replog status --endpoints {','.join(f'127.0.0.1:{port}' for port in range(7101, 7110))}"
    for print_it in (
        lambda: print_text(f"  replay: {command}"),
        lambda: print_text((command, "cyan")),
        lambda: print_text(Group(new_table("NODE"), Text(command))),
        lambda: print_line(command),
    ):
        raw = io.BytesIO()
        monkeypatch.setenv("COLUMNS", "80")
        monkeypatch.setattr(sys, "stdout", Terminal(raw, encoding="utf-8", write_through=True))
        print_it()
        assert command in raw.getvalue().decode()


@pytest.mark.parametrize("columns", [20, 50, 80, 200])
def test_columns_marked_whole_are_never_wrapped(
    columns: int, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Columns marked ``whole`` never wrap. The other columns wrap instead, without losing any text."""
    monkeypatch.setenv("COLUMNS", str(columns))
    table = new_table("SETTING", "VALUE", "FROM", whole=("SETTING", "FROM"))
    value = "0123456789" * 7
    table.add_row("transport.address_connections_max", value, "REPLOG_TRANSPORT_SOMETHING")
    print_table(table)
    lines = capsys.readouterr().out.splitlines()
    names, pieces = lines[1].split(), [line.split()[-1] for line in lines[2:]]
    assert (names[0], names[2]) == ("transport.address_connections_max", "REPLOG_TRANSPORT_SOMETHING")
    assert "".join([names[1], *pieces]) == value


def test_trailing_table_padding_is_removed_on_a_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    """Trailing padding is removed, so that short rows of an overly wide table do not wrap. Styles are kept."""
    raw = io.BytesIO()
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setenv("COLUMNS", "80")
    monkeypatch.delenv("NO_COLOR", raising=False)
    monkeypatch.setattr(sys, "stdout", Terminal(raw, encoding="utf-8", write_through=True))
    table = new_table("SETTING", "FROM", whole=("SETTING", "FROM"))
    table.add_row("node", "x" * 90)
    table.add_row("data_dir", "default")
    print_table(table)
    heading, _, short = raw.getvalue().decode().splitlines()
    assert re.sub(r"\x1b\[[0-9;]*m", "", heading) == "SETTING   FROM"
    assert heading.count("\x1b[0m") == heading.count("\x1b[1m") > 0
    assert short == "data_dir  default"


def test_cell_width_is_measured_after_escaping(capsys: pytest.CaptureFixture[str]) -> None:
    """Columns stay aligned, because a cell's width is measured after its control characters are escaped."""
    table = new_table("NAME", "PRICE")
    table.add_row("\x1b" * 5, "1")
    table.add_row("tea", "2")
    print_table(table)
    lines = capsys.readouterr().out.splitlines()
    assert lines[1].index("1", 5 * len("\\x1b")) == lines[2].index("2")


@pytest.mark.parametrize("columns", ["0", "1", "-5", "9" * 30, "\u00b2", "wide", ""])
def test_an_implausible_terminal_size_is_ignored(columns: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Invalid or implausible ``COLUMNS`` and ``LINES`` values are ignored."""
    with monkeypatch.context() as patch:  # pytest reads COLUMNS for its report before it tears fixtures down
        patch.setenv("COLUMNS", columns)
        patch.setenv("LINES", columns)
        assert stdout_console().width == 200


@pytest.mark.parametrize("encoding", ["ascii", "latin-1", "cp1252", "utf-8", "utf-16"])
def test_characters_missing_from_the_output_encoding_are_escaped(
    encoding: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Characters that the output encoding lacks are escaped, in text and in JSON."""
    raw = io.BytesIO()
    monkeypatch.setattr(sys, "stdout", io.TextIOWrapper(raw, encoding=encoding, write_through=True))
    name = "Grüner Tee \u8336 \U0001f375 \udcff"

    def app(tokens: object) -> None:
        print_json({"name": name}, is_line=True)
        print_text(name)

    assert run(app, []) == 0
    fields, sentence = raw.getvalue().decode(encoding).splitlines()
    assert json.loads(fields)["name"] == name
    assert sentence.startswith("Gr")


def test_done_suppresses_only_errors_on_stdout() -> None:
    """``reporting_result()`` suppresses only errors on stdout. An error on another file propagates."""
    with pytest.raises(OSError, match="data"), reporting_result():
        raise OSError(28, "No space left on device", "data")


@pytest.mark.slow
def test_commands_print_only_through_cli_kit_and_use_no_markup() -> None:
    """Commands print only through ``cli.kit``, which takes styles separately and never parses text as markup."""
    root = Path(__file__).parents[3]
    sources = [
        path
        for part in ("replog/cli", "shop_sm/cli", "bench/commands", "bench/report")
        for path in (root / part).rglob("*.py")
        if not path.is_relative_to(root / "replog/cli/kit")
    ]
    assert sources
    told = re.compile(
        r"rich\.markup|\[/\]|\[(bold|red|green|yellow|cyan|dim)\b|\bConsole\(|^\s+print\((?!\)).*$", re.MULTILINE
    )
    found = {str(path.relative_to(root)): told.findall(path.read_text()) for path in sources}
    assert {name: times for name, times in found.items() if times} == {}


def test_json_output_escapes_bidirectional_and_control_characters(capsys: pytest.CaptureFixture[str]) -> None:
    """JSON output escapes bidirectional and control characters. It parses to the same text and is safe to display."""
    name = "\u202egpj.exe \x9b31m \u2066 \ufeff \x7f tea \U0001f375 \u00e9"
    print_json({"name": name})
    told = capsys.readouterr().out
    assert json.loads(told)["name"] == name
    assert not set("\u202e\x9b\u2066\ufeff\x7f") & set(told)
    assert "\\u202egpj.exe" in told


@pytest.mark.parametrize("lack", [OSError(24, "Too many open files"), MemoryError()])
def test_a_note_is_printed_as_plain_text_if_rich_cannot_be_loaded(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], lack: Exception
) -> None:
    """If rich cannot be loaded for lack of descriptors or memory, the note is printed without colours."""

    def refuse() -> None:
        raise lack

    monkeypatch.setattr("replog.cli.kit.printing.stderr_console", refuse)
    print_note(("error:", "bold red"), " it is so")
    assert capsys.readouterr().err == "error: it is so\n"


def test_a_non_blocking_stdout_receives_all_output(monkeypatch: pytest.MonkeyPatch) -> None:
    """Writes to a non-blocking stdout wait for space, where Python would silently drop output.

    Node.js gives its child processes such a stdout.
    """
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    text = "x" * 500_000

    def say(_tokens: object) -> None:
        print_line(text)
        os.close(writer)

    with ThreadPoolExecutor(1) as pool, open(reader) as output:
        monkeypatch.setattr(sys, "stdout", open(writer, "w", closefd=False))  # noqa: SIM115 - closed above
        saying = pool.submit(run, say, [])
        select.select([output], [], [])
        assert output.read() == f"{text}\n"
        assert saying.result(5) == 0
