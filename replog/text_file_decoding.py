"""Read the text files that users write, however their editor, shell or spreadsheet saved them.

The encoding is UTF-8, UTF-16 or UTF-32 with a byte order mark, or UTF-8 or UTF-16 without one. Lines end with LF, CRLF
or CR. Byte order marks and blank lines at the end are dropped. Anything else is an error that names the line.

``LineSplitter`` converts chunks of bytes to lines of UTF-8, in linear time and in memory bounded by the line limit.
``read_lines`` and ``read_text`` feed it from a file and decode its lines.
"""

from __future__ import annotations

import codecs
import os
import re
import select
import sys
from collections.abc import Callable, Generator, Iterator
from contextlib import AbstractContextManager, nullcontext
from itertools import groupby
from typing import IO, Final, TypeAlias

from replog.errors import ConfigError

TextSource: TypeAlias = "str | os.PathLike[str] | IO[bytes]"

READ_CHUNK_BYTES: Final = 65_536
LINE_BYTES_MAX: Final = 2**20
FILE_BYTES_MAX: Final = 16 * 2**20

_LINE_OVERHEAD_BYTES: Final = len(codecs.BOM_UTF8 + b"\r")
"""The bytes of an unfinished line that may turn out not to count towards its length."""
_MARKS: Final = (
    (codecs.BOM_UTF32_LE, "utf-32-le"),  # begins with the mark of UTF-16-LE, so it comes first
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)
_CONTROL: Final = re.compile("[\x00-\x08\x0e-\x1f]")
_SAVE_AS_UTF8: Final = "save the file as UTF-8 text"


class TextError(ConfigError):
    """A file is not text in a supported encoding, or exceeds a size limit. The message names the file and the line."""


def read_text(source: TextSource, *, name: str | None = None, bytes_max: int = FILE_BYTES_MAX) -> str:
    """Return the whole text of a small file, with LF line endings and without blank lines at the end.

    Args:
        source: A path, "-" for standard input, or an open binary file, which is left open.
        name: What to call the file in errors. The default is its path.
        bytes_max: The largest file to accept.

    Raises:
        TextError: The file is not text, or is too large.
        OSError: The file cannot be read.
    """
    name = name or _name_of(source)
    chunks = _chunks(source, name, bytes_max)
    text = "".join(_decoded(chunks, LineSplitter(name, line_bytes_max=2 * bytes_max, keep_newlines=True), None))
    return text.replace("\r\n", "\n").replace("\r", "\n")


def read_lines(
    source: TextSource,
    *,
    name: str | None = None,
    line_bytes_max: int = LINE_BYTES_MAX,
    keep_newlines: bool = False,
    on_windows_1252: Callable[[str], object] | None = None,
) -> Generator[str, None, None]:
    """Yield the lines of a file of any size, in constant memory.

    Blank lines are yielded, except at the end of the file, so counting the lines gives their line numbers.

    Args:
        source: A path, "-" for standard input, or an open binary file, which is left open.
        name: What to call the file in errors. The default is its path.
        line_bytes_max: The longest line to accept, in bytes of UTF-8. Reading stops as soon as a line exceeds it.
        keep_newlines: Keep each line's ending, as ``csv.reader`` requires.
        on_windows_1252: If given, a file that is not UTF-8 is read as Windows-1252, in which spreadsheets often save
            CSV. The function is then called once, with a sentence to show to the user.

    Raises:
        TextError: A line is not text or is too long, or the file mixes encodings. The lines before it are yielded
            first, except when UTF-16 or UTF-32 is malformed.
        OSError: The file cannot be read.
    """
    name = name or _name_of(source)
    splitter = LineSplitter(name, line_bytes_max=line_bytes_max, keep_newlines=keep_newlines)
    return _decoded(_chunks(source, name, None), splitter, on_windows_1252)


def without_mark(data: bytes) -> tuple[bytes, str | None]:
    """Convert text that starts with a byte order mark to plain UTF-8, and return it with its original codec.

    Other data, which may be binary, is returned unchanged and with None.
    """
    encoding = "utf-8" if data.startswith(codecs.BOM_UTF8) else _marked_encoding(data)
    text = _try_decode(data, encoding) if encoding and _is_clearly_text(data, encoding) else None
    return (data, None) if text is None else (text.removeprefix("\ufeff").encode(), encoding)


class LineSplitter:
    """Splits a stream of bytes into lines, and converts UTF-16 and UTF-32 to UTF-8. It does no I/O.

    Args:
        name: What to call the input in errors.
        line_bytes_max: The longest line to accept, without its ending.
        keep_newlines: Keep each line's ending.
        may_be_binary: The lines may hold any bytes. The input is then converted only if it is clearly text, and a lone
            CR ends a line only in text that has no LF.

    Attributes:
        encoding: The codec of the input if it has a byte order mark or is UTF-16, and otherwise None.
    """

    def __init__(
        self, name: str, *, line_bytes_max: int, keep_newlines: bool = False, may_be_binary: bool = False
    ) -> None:
        self.name = name
        self.encoding: str | None = None
        self._line_bytes_max = line_bytes_max
        self._keep_newlines = keep_newlines
        self._may_be_binary = may_be_binary
        self._head: bytearray | None = bytearray()  # the input until its encoding is known
        self._decoder: codecs.IncrementalDecoder | None = None
        self._splits_at_cr = True
        self._partial = bytearray()  # the unfinished line
        self._line_count = 0
        self._blank_runs: list[tuple[bytes, int]] = []  # blank lines and their repeats, held until other text follows

    def feed(self, chunk: bytes) -> Iterator[list[bytes]]:
        """Yield the lines that ``chunk`` completes, in batches. An empty chunk ends the input.

        Raises:
            TextError: A line is too long, or UTF-16 or UTF-32 is malformed.
        """
        pending = chunk
        if self._head is not None:
            self._head += chunk
            if chunk and not self._has_first_line(self._head):
                return
            pending = bytes(self._head)
            self._head = None
            self._detect(pending)
        for start in range(0, len(pending), READ_CHUNK_BYTES):
            yield from self._batches(pending[start : start + READ_CHUNK_BYTES], is_last=False)
        if not chunk:
            yield from self._batches(b"", is_last=True)

    def _batches(self, chunk: bytes, *, is_last: bool) -> Iterator[list[bytes]]:
        block = self._whole_lines(self._transcoded(chunk, is_last), is_last)
        lines = self._split(block)
        long_at = None
        if len(block) > self._line_bytes_max:
            long_at = next((at for at, line in enumerate(lines) if self._is_too_long(line)), None)
        yield from self._without_blank_end(lines[:long_at])
        if long_at is not None or len(self._partial) > self._line_bytes_max + _LINE_OVERHEAD_BYTES:
            raise TextError(
                f"line {self._line_count + 1:,} of {self.name} is longer than the limit of {self._line_bytes_max:,} "
                "bytes; check that it is the right file, and that it has line breaks."
            )

    def _has_first_line(self, head: bytearray) -> bool:
        """Return whether ``head``, the input so far, suffices to detect the encoding.

        One line must be enough, because the process that writes to a pipe may wait for a reply before it sends more.
        """
        if len(head) > max(self._line_bytes_max, READ_CHUNK_BYTES):
            return True
        if b"\n" not in head[-READ_CHUNK_BYTES - 1 :]:
            return False
        if b"\0" not in head:
            return True
        # In UTF-16-LE and UTF-32-LE, a newline continues after its 0x0A byte.
        encoding = self._encoding_of(bytes(head) + b"\0" * (len(head) % 2))
        return encoding is None or "\n" in (_text_of(bytes(head), encoding) or "\n")

    def _encoding_of(self, head: bytes) -> str | None:
        """Return the codec if ``head`` starts UTF-16 or UTF-32 text."""
        if marked := _marked_encoding(head):
            return marked if not self._may_be_binary or _is_clearly_text(head, marked) else None
        head = head[:READ_CHUNK_BYTES]
        if b"\0" not in head:
            return None
        texts = {encoding: _text_of(head, encoding) or "" for encoding in ("utf-16-le", "utf-16-be")}
        encoding, text = max(texts.items(), key=lambda item: _ascii_count(item[1]))
        if self._may_be_binary:
            return encoding if _has_newline(text) and _is_mostly_ascii(text) else None
        return encoding if _has_newline(text) or _is_mostly_ascii(text) else None

    def _detect(self, head: bytes) -> None:
        self.encoding = self._encoding_of(head)
        if self.encoding:
            self._decoder = codecs.getincrementaldecoder(self.encoding)()
            return
        if head.startswith(codecs.BOM_UTF8):
            self.encoding = "utf-8"
        if self._may_be_binary:
            self._splits_at_cr = b"\n" not in head and b"\r" in head and _text_of(head, "utf-8") is not None

    def _transcoded(self, chunk: bytes, is_last: bool) -> bytes:
        if self._decoder is None:
            return chunk
        try:
            return self._decoder.decode(chunk, is_last).encode()
        except UnicodeDecodeError as error:
            before = bytes(self._partial) + error.object[: error.start].decode(error.encoding).encode()
            number = self._line_count + len((before + b".").splitlines())
            raise TextError(
                f"line {number:,} of {self.name} is not valid {error.encoding.upper()} ({error.reason}), although the "
                f"file starts in that encoding; {_SAVE_AS_UTF8}."
            ) from None

    def _whole_lines(self, data: bytes, is_last: bool) -> bytes:
        """Add ``data`` to the unfinished line, and take out all finished lines. Each byte is searched once."""
        searched = max(0, len(self._partial) - 1)
        self._partial += data
        end = len(self._partial) if is_last else self._partial.rfind(b"\n", searched) + 1
        if self._splits_at_cr:  # a CR in the last position may be the start of a CRLF
            end = max(end, self._partial.rfind(b"\r", searched, -1) + 1)
        block = bytes(self._partial[:end])
        del self._partial[:end]
        return block

    def _split(self, block: bytes) -> list[bytes]:
        if self._splits_at_cr:
            lines = block.splitlines(self._keep_newlines)
        else:
            lines = re.findall(rb"[^\n]*\n|[^\n]+", block)
            if not self._keep_newlines:
                lines = [line.removesuffix(b"\n").removesuffix(b"\r") for line in lines]
        if codecs.BOM_UTF8 not in block:
            return lines
        # Files that were joined with `cat` have a mark at the start of a later line too.
        if self._may_be_binary:
            return [without_mark(line)[0] if line.startswith(codecs.BOM_UTF8) else line for line in lines]
        return [line.removeprefix(codecs.BOM_UTF8) for line in lines]

    def _is_too_long(self, line: bytes) -> bool:
        return len(line.rstrip(b"\r\n") if self._keep_newlines else line) > self._line_bytes_max

    def _without_blank_end(self, lines: list[bytes]) -> Iterator[list[bytes]]:
        self._line_count += len(lines)
        end = len(lines)
        while end and not lines[end - 1].strip(b" \t\r\n"):
            end -= 1
        if end or sum(len(line) + 1 for line, _ in self._blank_runs) > READ_CHUNK_BYTES:  # bounds the memory
            for line, count in self._blank_runs:
                for start in range(0, count, READ_CHUNK_BYTES):
                    yield [line] * min(count - start, READ_CHUNK_BYTES)
            self._blank_runs.clear()
        if end:
            yield lines[:end]
        for line, run in groupby(lines[end:]):
            continues_last_run = bool(self._blank_runs) and self._blank_runs[-1][0] == line
            earlier = self._blank_runs.pop()[1] if continues_last_run else 0
            self._blank_runs.append((line, earlier + len(list(run))))


def _marked_encoding(data: bytes) -> str | None:
    return next((encoding for mark, encoding in _MARKS if data.startswith(mark)), None)


def _text_of(head: bytes, encoding: str) -> str | None:
    """Decode the start of a file, which may end inside a character. Return None unless it is printable text."""
    try:
        text = codecs.getincrementaldecoder(encoding)().decode(head)
    except UnicodeDecodeError:
        return None
    return None if _CONTROL.search(text) else text.removeprefix("\ufeff")


def _is_clearly_text(head: bytes, encoding: str) -> bool:
    """Return whether data with a byte order mark is text. Almost any pair of bytes is a valid UTF-16 character."""
    text = _text_of(head, encoding)
    return text is not None and (encoding == "utf-8" or _has_newline(text) or _is_mostly_ascii(text))


def _has_newline(text: str) -> bool:
    return "\n" in text or "\r" in text


def _is_mostly_ascii(text: str) -> bool:
    return 2 * _ascii_count(text) > len(text)


def _ascii_count(text: str) -> int:
    return len(text.encode("ascii", "ignore"))


def _decoded(
    chunks: Iterator[bytes], splitter: LineSplitter, on_windows_1252: Callable[[str], object] | None
) -> Generator[str, None, None]:
    """Decode the lines strictly. The first line that is not ASCII decides between UTF-8 and Windows-1252."""
    number = 0
    decided_at = 0
    is_utf8 = True
    for chunk in chunks:
        for lines in splitter.feed(chunk):
            for line in lines:
                number += 1
                if 0 in line:
                    raise TextError(f"line {number:,} of {splitter.name} contains a NUL byte; {_SAVE_AS_UTF8}.")
                if line.isascii():
                    yield line.decode()
                    continue
                where = f"line {number:,} of {splitter.name}"
                text = _try_decode(line, "utf-8")
                if not decided_at:
                    decided_at = number
                    if text is None and on_windows_1252 and not splitter.encoding and _try_decode(line, "cp1252"):
                        is_utf8 = False
                        on_windows_1252(f"{where} is not UTF-8, so the file is read as Windows-1252.")
                if text is not None and not is_utf8:
                    raise TextError(
                        f"{where} is UTF-8, but line {decided_at:,} is not, so the file mixes encodings; "
                        f"{_SAVE_AS_UTF8}."
                    )
                text = text if is_utf8 else _try_decode(line, "cp1252")
                if text is None:
                    expected = "UTF-8" if is_utf8 else "UTF-8 or Windows-1252"
                    raise TextError(f"{where} is not {expected} text; {_SAVE_AS_UTF8}.")
                yield text


def _try_decode(line: bytes, encoding: str) -> str | None:
    try:
        return line.decode(encoding)
    except UnicodeDecodeError:
        return None


def _chunks(source: TextSource, name: str, bytes_max: int | None) -> Iterator[bytes]:
    """Yield the content of ``source`` in chunks, and then an empty chunk."""
    with _opened(source) as file:
        total_bytes = 0
        while (chunk := file.read(READ_CHUNK_BYTES)) != b"":
            if chunk is None:  # a non-blocking pipe that is empty for now
                select.select([file], [], [])
                continue
            total_bytes += len(chunk)
            if bytes_max is not None and total_bytes > bytes_max:
                raise TextError(
                    f"{name} is larger than the limit of {bytes_max:,} bytes; check that it is the right file."
                )
            yield chunk
    yield b""


def _opened(source: TextSource) -> AbstractContextManager[IO[bytes]]:
    if not isinstance(source, str | os.PathLike):
        return nullcontext(source)
    return nullcontext(sys.stdin.buffer) if os.fspath(source) == "-" else open(source, "rb")


def _name_of(source: TextSource) -> str:
    if not isinstance(source, str | os.PathLike):
        return "the input"
    return "standard input" if os.fspath(source) == "-" else os.fspath(source)
