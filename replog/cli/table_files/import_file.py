"""Opens the file of ``replog table import``, and reads its lines."""

import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import IO, Final

from replog.cli.inputs.backup_streams import STANDARD
from replog.cli.kit.printing import print_note
from replog.support.file_status import is_file
from replog.support.text_file_decoding import SAVE_OR_NAME_ENCODING, LineDecoder, read_chunks

RECORD_CHARACTERS_MAX: Final = 64 * 2**20
"""No request can be larger. The limit bounds the memory if a file has no line ends, or a quote is never closed."""

type Lines = Iterator[tuple[int, str]]
"""Lines with their numbers, which count from 1, and with their line ends."""


@contextmanager
def open_lines(path: Path, encoding: str | None) -> Iterator[Lines]:
    """Open a file, or standard input for ``-``. Reading its lines may raise ``ConfigError``.

    A pipe is first copied to a temporary file, so that a slow writer cannot block the client's event loop.
    """
    with ExitStack() as stack:
        file: IO[bytes] = sys.stdin.buffer if path == STANDARD else stack.enter_context(path.open("rb"))
        if path == STANDARD or not is_file(path):
            if file.isatty():
                print_note("reading standard input")
            copy = stack.enter_context(tempfile.TemporaryFile())
            copy.writelines(read_chunks(file))
            copy.seek(0)
            file = copy
        decoder = LineDecoder(
            "the file",
            line_bytes_max=RECORD_CHARACTERS_MAX,
            encoding=encoding,
            advice=SAVE_OR_NAME_ENCODING,
            allows_nul=True,  # an exported string can contain it
        )
        yield enumerate(decoder.read(file), 1)
