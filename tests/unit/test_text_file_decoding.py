"""Reading text in every supported encoding and line ending, and refusing what is not text."""

from __future__ import annotations

import csv
import io
import tracemalloc
from collections.abc import Iterable
from pathlib import Path

import pytest

from replog.cli_kit import TextError, read_lines, read_text
from replog.text_file_decoding import READ_CHUNK_BYTES, LineSplitter

LINES = ["first", "", "zwölf 上 \u2028 😀", " ", "last"]
ENCODINGS = [
    ("", "utf-8"), ("\ufeff", "utf-8"), ("\ufeff", "utf-16-le"), ("\ufeff", "utf-16-be"), ("", "utf-16-le"),
    ("", "utf-16-be"), ("\ufeff", "utf-32-le"), ("\ufeff", "utf-32-be"),
]  # fmt: skip


def split(chunks: Iterable[bytes], *, may_be_binary: bool, line_bytes_max: int = 100) -> list[bytes]:
    splitter = LineSplitter("input", line_bytes_max=line_bytes_max, may_be_binary=may_be_binary)
    return [line for chunk in (*chunks, b"") for batch in splitter.feed(chunk) for line in batch]


@pytest.mark.parametrize(("mark", "encoding"), ENCODINGS)
@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r"])
def test_every_encoding_and_line_ending_gives_the_same_lines(mark: str, encoding: str, newline: str) -> None:
    for ending_count in (0, 1, 3):
        data = (mark + newline.join(LINES) + newline * ending_count).encode(encoding)
        assert list(read_lines(io.BytesIO(data))) == LINES
        assert read_text(io.BytesIO(data)) == "\n".join(LINES) + "\n" * min(ending_count, 1)
        for size in (1, 2, 3, 7, len(data)):
            chunks = [data[at : at + size] for at in range(0, len(data), size)]
            for may_be_binary in (False, True):
                assert split(chunks, may_be_binary=may_be_binary) == [line.encode() for line in LINES]


def test_blank_lines_are_dropped_only_at_the_end() -> None:
    chunks = [b"a \n \n", b"\n", b"\n", b"b\n\t\n", b"\n  "]
    assert split(chunks, may_be_binary=True) == [b"a ", b" ", b"", b"", b"b"]


def test_every_byte_order_mark_is_stripped_from_concatenated_files() -> None:
    assert list(read_lines(io.BytesIO("a\n".encode("utf-8-sig") * 2))) == ["a", "a"]


@pytest.mark.parametrize(
    "lines", [[b"a\0"], [b"a\0b\0", b"c\0"], [b"\xff\xfe\0\1", b"\2"], [b"a\rb", b"c"], [b"caf\xe9"], [b"\1\0\0\0"] * 2]
)
def test_binary_lines_are_unchanged(lines: list[bytes]) -> None:
    assert split([b"\n".join(lines) + b"\n"], may_be_binary=True) == lines


def test_a_line_is_available_as_soon_as_it_ends() -> None:
    assert list(LineSplitter("input", line_bytes_max=9, may_be_binary=True).feed(b"ab\n")) == [[b"ab"]]


@pytest.mark.parametrize(
    ("data", "problem"),
    [
        (b"a\ncaf\xe9\n", "line 2 of the input is not UTF-8"),
        (b"a\n\nb\0\1\n", "line 3 of the input contains a NUL"),
        ("a\nb\n".encode("utf-16") + b"c", "line 3 of the input is not valid UTF-16"),
        ("a\n".encode("utf-32-le"), "line 1 of the input contains a NUL"),
        (b"a\n" + b"b" * 11 + b"\n", "line 2 of the input is longer than the limit of 10 bytes"),
    ],
)
def test_an_error_names_the_line(data: bytes, problem: str) -> None:
    with pytest.raises(TextError, match=problem):
        list(read_lines(io.BytesIO(data), line_bytes_max=10))


def test_an_endless_line_or_file_is_refused() -> None:
    with pytest.raises(TextError, match="line 1 of /dev/zero is longer"):
        next(read_lines("/dev/zero"))
    with pytest.raises(TextError, match="/dev/zero is larger"):
        read_text("/dev/zero", bytes_max=READ_CHUNK_BYTES)


def test_windows_1252_is_reported_once_and_newlines_can_be_kept() -> None:
    notes: list[str] = []
    file = io.BytesIO('name,price\r\n"café\r\n\r\nau lait",3 €\r\n\r\n'.encode("cp1252"))
    rows = list(csv.reader(read_lines(file, keep_newlines=True, on_windows_1252=notes.append)))
    assert rows == [["name", "price"], ["café\r\n\r\nau lait", "3 €"]]
    assert notes == ["line 2 of the input is not UTF-8, so the file is read as Windows-1252."]


@pytest.mark.parametrize("data", [b"\xc3\xa9\n\xe9\n", b"\xe9\n\xc3\xa9\n", b"\xef\xbb\xbfa\n\xe9\n", b"\xe9\n\x81\n"])
def test_mixed_encodings_are_refused(data: bytes) -> None:
    with pytest.raises(TextError, match="line 2"):
        list(read_lines(io.BytesIO(data), on_windows_1252=lambda _: None))


@pytest.mark.slow
def test_memory_does_not_grow_with_the_file(tmp_path: Path) -> None:
    path = tmp_path / "large"
    path.write_bytes((b"x" * 999 + b"\r") * 20_000)
    tracemalloc.start()
    try:
        assert sum(1 for _ in read_lines(path, line_bytes_max=1000)) == 20_000
        assert tracemalloc.get_traced_memory()[1] < 2 * 2**20
    finally:
        tracemalloc.stop()
