"""Read the text files that users write.

``webencodings`` decodes them: a byte order mark selects UTF-8 or UTF-16, and any other file is in the encoding that the
caller names, by default UTF-8. Invalid bytes are an error that names their line. Lines end with LF, CRLF or CR.
"""

import codecs
import io
import os
import select
import sys
from collections.abc import Generator, Iterator
from contextlib import AbstractContextManager, nullcontext
from typing import IO, Final

import webencodings

from replog.errors import ConfigError

type TextSource = str | os.PathLike[str] | IO[bytes]

READ_CHUNK_BYTES: Final = 65_536
LINE_BYTES_MAX: Final = 2**20
FILE_BYTES_MAX: Final = 16 * 2**20

SAVE_AS_UTF8: Final = "save the file as UTF-8 text"
SAVE_OR_NAME_ENCODING: Final = (
    "save the file as UTF-8, or name its encoding with --encoding, such as cp1252 for Excel in western Europe"
)

_NOT_TEXT: Final = {
    b"PK\x03\x04": "a workbook (.xlsx, .ods) or a ZIP archive; save the sheet as CSV, or unpack the archive",
    b"\xd0\xcf\x11\xe0": "an Excel workbook (.xls); save the sheet as CSV",
    b"\x1f\x8b": "compressed with gzip; unpack it with `gunzip`",
    b"%PDF-": "a PDF document; export the data as CSV",
    b"SQLite format 3\0": "an SQLite database; write the table as CSV with `sqlite3 -csv -header`",
}
_MARK_INVALID: Final = "replog.mark_invalid"
"""The error handler that replaces invalid bytes with a lone surrogate, so that the error can name their line."""
codecs.register_error(_MARK_INVALID, lambda error: ("\udfff", getattr(error, "end", 0)))


class TextError(ConfigError):
    """A file is not text in the expected encoding, or exceeds a size limit. The message names the file and the line."""


def read_text(source: TextSource, *, name: str | None = None, bytes_max: int = FILE_BYTES_MAX) -> str:
    """Return the whole text of a small file, with LF line endings.

    Args:
        source: A path, "-" for standard input, or an open binary file, which is left open.
        name: What to call the file in errors. The default is its path.
        bytes_max: The largest file to accept.

    Raises:
        TextError: The file is not text, or is too large.
        OSError: The file cannot be read.
    """
    name = name or _name_of(source)
    data = bytearray()
    for chunk in read_chunks(source):
        data += chunk
        if len(data) > bytes_max:
            raise TextError(f"{name} is larger than the limit of {bytes_max:,} bytes; check that it is the right file.")
    text = "".join(read_lines(io.BytesIO(data), name=name, line_bytes_max=2 * bytes_max, keep_newlines=True))
    return text.replace("\r\n", "\n").replace("\r", "\n")


def read_lines(
    source: TextSource,
    *,
    name: str | None = None,
    line_bytes_max: int = LINE_BYTES_MAX,
    keep_newlines: bool = False,
    encoding: str | None = None,
    advice: str = SAVE_AS_UTF8,
) -> Generator[str]:
    """Yield the lines of a file of any size, in constant memory.

    Args:
        source: A path, "-" for standard input, or an open binary file, which is left open.
        name: What to call the file in errors. The default is its path.
        line_bytes_max: The longest line to accept, in bytes of UTF-8. Reading stops as soon as a line exceeds it.
        keep_newlines: Keep each line's ending, as ``csv.reader`` requires.
        encoding: The codec of a file without a byte order mark. The default is UTF-8.
        advice: What an error tells the user to do about invalid bytes.

    Raises:
        TextError: A line is not text or is too long. The lines before it are yielded first.
        OSError: The file cannot be read.
    """
    decoder = LineDecoder(name or _name_of(source), line_bytes_max=line_bytes_max, encoding=encoding, advice=advice)
    for line in decoder.read(source):
        unmarked = line.removeprefix("\ufeff")  # files that were joined with `cat` have a mark on a later line too
        yield unmarked if keep_newlines else unmarked.rstrip("\r\n")


class LineDecoder:
    """Converts chunks of bytes to lines of text with their endings, in memory that the line limit bounds.

    Args:
        allows_nul: Accept NUL after the first line. In the first line, it shows UTF-16 without a byte order mark.
        prefers_lf: A lone CR ends a line only while the input has shown no LF.

    ``read_lines`` describes the other arguments.
    """

    def __init__(
        self,
        name: str,
        *,
        line_bytes_max: int,
        encoding: str | None = None,
        advice: str = SAVE_AS_UTF8,
        allows_nul: bool = False,
        prefers_lf: bool = False,
    ) -> None:
        self._name = name
        self._line_bytes_max = line_bytes_max
        self._advice = advice
        self._allows_nul = allows_nul
        self._prefers_lf = prefers_lf
        self._decoder = webencodings.IncrementalDecoder(_encoding_named(encoding or "utf-8"), _MARK_INVALID)
        self._newlines = io.IncrementalNewlineDecoder(None, translate=False)  # holds back a CR that LF may follow
        self._line_number = 1
        self._pieces: list[str] = []  # the part of that line which has arrived
        self._line_bytes = 0  # the size of those pieces in UTF-8

    def read(self, source: TextSource) -> Iterator[str]:
        """Yield the lines of a whole file."""
        for chunk in read_chunks(source):
            yield from self.feed(chunk)

    def feed(self, chunk: bytes) -> Iterator[str]:
        """Yield the lines that ``chunk`` completes. An empty chunk ends the input. Raises ``TextError``."""
        is_last = not chunk
        text = self._newlines.decode(self._decode(chunk), is_last)
        is_cr_ordinary = self._prefers_lf and self._newlines.newlines not in (None, "\r")
        endings = "\n" if is_cr_ordinary else "\r\n"
        for piece in io.StringIO(text, newline="\n" if is_cr_ordinary else ""):
            self._add(piece)
            if piece[-1] in endings:
                yield self._take_line()
        if is_last and self._pieces:
            yield self._take_line()

    def _decode(self, chunk: bytes) -> str:
        is_final = not chunk
        if self._decoder.encoding is None:  # the start of the input
            self._check_file_type(chunk)
            is_final |= chunk[1:] == b"\n"  # the decoder would wait for a third byte, and the writer for a reply
        try:
            return str(self._decoder.decode(chunk, is_final))
        except UnicodeError as error:  # the codec utf-16 needs a byte order mark, for example
            raise TextError(f"{self._name} cannot be decoded ({error}); {self._advice}.") from None

    def _check_file_type(self, start: bytes) -> None:
        for signature, what in _NOT_TEXT.items():
            if start.startswith(signature):
                raise TextError(f"{self._name} is {what}.")

    def _add(self, piece: str) -> None:
        try:
            self._line_bytes += len(piece.rstrip("\r\n").encode())
        except UnicodeEncodeError:  # the surrogate of ``_MARK_INVALID``
            raise self._error(f"is not {self._decoder.encoding.name.upper()} text; {self._advice}") from None
        if self._line_bytes > self._line_bytes_max:
            raise self._error(
                f"is longer than the limit of {self._line_bytes_max:,} bytes; check that it is the right file, and "
                "that it has line breaks"
            )
        if "\0" in piece and (self._line_number == 1 or not self._allows_nul):
            raise self._error(
                f"contains a NUL byte, as UTF-32 or UTF-16 without a byte order mark does; {self._advice}"
            )
        self._pieces.append(piece)

    def _take_line(self) -> str:
        line = "".join(self._pieces)
        self._pieces.clear()
        self._line_bytes = 0
        self._line_number += 1
        return line

    def _error(self, problem: str) -> TextError:
        return TextError(f"line {self._line_number:,} of {self._name} {problem}.")


def _encoding_named(name: str) -> webencodings.Encoding:
    try:
        "a".encode(name)  # refuses a codec that is not for text, such as hex
    except LookupError, ValueError:
        raise TextError(f"the encoding {name:.60} is unknown; give a name such as cp1250.") from None
    return webencodings.Encoding(name, codecs.lookup(name))


def read_chunks(source: TextSource) -> Iterator[bytes]:
    """Yield the content of ``source`` in chunks, and then an empty chunk."""
    with _opened(source) as file:
        while (chunk := file.read(READ_CHUNK_BYTES)) != b"":
            if chunk is None:  # a non-blocking pipe that is empty for now
                select.select([file], [], [])
            else:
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
