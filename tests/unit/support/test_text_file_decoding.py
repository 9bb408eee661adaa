"""Reading text in every supported encoding and line ending, and refusing what is not text."""

import io
import tracemalloc
from pathlib import Path

import pytest

from replog.cli.kit import TextError, read_lines, read_text
from replog.support.text_file_decoding import READ_CHUNK_BYTES, LineDecoder

LINES = ["first", "", "zwölf 上 \u2028 😀", " ", "last"]
ENCODINGS = [("", "utf-8"), ("\ufeff", "utf-8"), ("\ufeff", "utf-16-le"), ("\ufeff", "utf-16-be")]


@pytest.mark.parametrize(("mark", "encoding"), ENCODINGS)
@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r"])
def test_every_encoding_and_line_ending_gives_the_same_lines(mark: str, encoding: str, newline: str) -> None:
    text = newline.join(LINES)
    data = (mark + text).encode(encoding)
    assert read_text(io.BytesIO(data)) == "\n".join(LINES)
    for size in (1, 2, 3, 7, len(data)):
        decoder = LineDecoder("input", line_bytes_max=100)
        chunks = [data[at : at + size] for at in range(0, len(data), size)]
        lines = [line for chunk in (*chunks, b"") for line in decoder.feed(chunk)]
        assert lines == [line + newline for line in LINES[:-1]] + LINES[-1:]


def test_every_byte_order_mark_is_stripped_from_concatenated_files() -> None:
    assert list(read_lines(io.BytesIO("a\n".encode("utf-8-sig") * 2))) == ["a", "a"]


@pytest.mark.parametrize(("data", "lines"), [(b"a\rb\nc\r\n", ["a\rb\n", "c\r\n"]), (b"a\rb\r", ["a\r", "b\r"])])
def test_a_lone_cr_can_be_part_of_a_line_if_others_end_with_lf(data: bytes, lines: list[str]) -> None:
    assert list(LineDecoder("input", line_bytes_max=9, prefers_lf=True).read(io.BytesIO(data))) == lines


@pytest.mark.parametrize("encoding", ["klingon", "hex", "utf-16", "undefined"])
def test_an_encoding_that_cannot_decode_the_file_is_refused(encoding: str) -> None:
    with pytest.raises(TextError):
        list(read_lines(io.BytesIO(b"key,row\n"), encoding=encoding))


@pytest.mark.parametrize("line", ["a\n", "ab\n"])
def test_a_line_is_available_as_soon_as_it_ends(line: str) -> None:
    assert list(LineDecoder("input", line_bytes_max=9).feed(line.encode())) == [line]


@pytest.mark.parametrize(
    ("data", "problem"),
    [
        (b"a\ncaf\xe9\n", "line 2 of the input is not UTF-8"),
        ("a\nb\n".encode("utf-16") + b"c", "line 3 of the input is not UTF-16"),
        ("a\n".encode("utf-16-le"), "line 1 of the input contains a NUL"),
        ("a\n".encode("utf-32"), "line 1 of the input contains a NUL"),
        (b"a\n" + b"b" * 11 + b"\n", "line 2 of the input is longer than the limit of 10"),
        (b"a\n\nb\0\1\n", "line 3 of the input contains a NUL"),
        (b"PK\x03\x04", "workbook"),
    ],
)
def test_an_error_names_the_cause(data: bytes, problem: str) -> None:
    with pytest.raises(TextError, match=problem):
        list(read_lines(io.BytesIO(data), line_bytes_max=10))


def test_an_endless_line_or_file_is_refused() -> None:
    with pytest.raises(TextError, match="line 1 of /dev/zero"):
        next(read_lines("/dev/zero"))
    with pytest.raises(TextError, match="/dev/zero is larger"):
        read_text("/dev/zero", bytes_max=READ_CHUNK_BYTES)


@pytest.mark.parametrize("encoding", ["cp1250", "utf-8-sig", "utf-16"])
def test_a_named_encoding_applies_unless_the_file_has_a_byte_order_mark(encoding: str) -> None:
    assert list(read_lines(io.BytesIO("Łódź\r\n".encode(encoding)), encoding="cp1250")) == ["Łódź"]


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
