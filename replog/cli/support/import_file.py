"""Opens the file of ``replog table import``, and reads its lines.

``text_file_decoding`` does not fit here. It refuses NUL and drops a byte order mark at the start of any line, and an
exported row can contain both.
"""

from __future__ import annotations

import codecs
import io
import re
import select
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import IO, Final

from replog.cli_kit.printing import note
from replog.errors import ConfigError

from .backup_streams import STANDARD

RECORD_CHARACTERS_MAX: Final = 64 * 2**20
"""No request can be larger. The limit bounds the memory if a file has no line ends, or a quote is never closed."""
_CHUNK_BYTES: Final = 2**16
_STARTS: Final = (
    (rb"\xff\xfe\0\0", "utf-32-le"),
    (rb"\0\0\xfe\xff", "utf-32-be"),
    (rb"\xff\xfe|[^\0]\0", "utf-16-le"),
    (rb"\xfe\xff|\0[^\0]", "utf-16-be"),
    (rb"\xef\xbb\xbf", "utf-8"),
)
"""The encodings that a file's first bytes show: a byte order mark, or an ASCII character in two bytes."""
_NOT_TEXT: Final = {
    b"PK\x03\x04": "a workbook or a ZIP archive; save the sheet as CSV, or unpack the archive",
    b"\xd0\xcf\x11\xe0": "an Excel workbook; save the sheet as CSV",
    b"\x1f\x8b": "compressed with gzip; pipe it through `gunzip`",
    b"SQLite format 3": "an SQLite database; write the table as CSV with `sqlite3 -csv -header`",
}
_INVALID: Final = "\udfff"
"""Replaces bytes that the encoding does not allow, so that the error can name their line."""
_SURROGATE: Final = re.compile("[\ud800-\udfff]")
codecs.register_error("replog.import", lambda error: (_INVALID, getattr(error, "end", 0)))

Lines = Iterator[tuple[int, str]]
"""Lines with their numbers, which count from 1, and with their line ends."""


@contextmanager
def open_lines(path: Path, encoding: str | None) -> Iterator[Lines]:
    """Open a file, or standard input for ``-``. A pipe is first copied to a temporary file. Raises ``ConfigError``."""
    with ExitStack() as stack:
        file: IO[bytes] = sys.stdin.buffer if path == STANDARD else stack.enter_context(path.open("rb"))
        if path == STANDARD or not path.is_file():
            file = _copied(file, stack.enter_context(tempfile.TemporaryFile()))
        head = file.read(16)
        if what := next((what for start, what in _NOT_TEXT.items() if head.startswith(start)), ""):
            raise ConfigError(f"the file is {what}.")
        encoding = encoding or next((name for start, name in _STARTS if re.match(start, head)), None) or _detected(file)
        file.seek(0)
        try:
            text = stack.enter_context(io.TextIOWrapper(file, encoding, "replog.import", newline=""))
        except LookupError:
            raise ConfigError(f"--encoding {encoding:.60} is unknown; give a name such as cp1250.") from None
        yield _lines(text, encoding)


def _copied(pipe: IO[bytes], file: IO[bytes]) -> IO[bytes]:
    if pipe.isatty():
        note("reading standard input")
    while (chunk := pipe.read(_CHUNK_BYTES)) != b"":
        if chunk is None:  # a non-blocking pipe that is empty for now
            select.select([pipe], [], [])
        else:
            file.write(chunk)
    file.seek(0)
    return file


def _detected(file: IO[bytes]) -> str:
    """Choose Windows-1252, in which spreadsheets save CSV, only if the whole file has no UTF-8 beyond ASCII."""
    file.seek(0)
    decoder = codecs.getincrementaldecoder("utf-8")("ignore")
    is_ascii = True
    for chunk in iter(partial(file.read, _CHUNK_BYTES), b""):
        if not decoder.decode(chunk).isascii():
            return "utf-8"
        is_ascii &= chunk.isascii()
    if not is_ascii:
        note("the file is not UTF-8, so it is read as Windows-1252; for another encoding, pass --encoding")
    return "utf-8" if is_ascii else "cp1252"


def _lines(text: IO[str], encoding: str) -> Lines:
    try:
        for number, line in enumerate(iter(partial(text.readline, RECORD_CHARACTERS_MAX), ""), 1):
            if len(line) == RECORD_CHARACTERS_MAX:
                raise ConfigError(f"line {number} is longer than any row can be; write each row on its own line.")
            if not line.isascii() and _SURROGATE.search(line):
                raise ConfigError(f"line {number} is not valid {encoding}; save the file as UTF-8, or pass --encoding.")
            yield number, line
    except UnicodeError as error:  # UTF-16 needs a byte order mark, for example
        raise ConfigError(f"the file is not valid {encoding}: {error}.") from None
