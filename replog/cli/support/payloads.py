"""Read command and query payloads from arguments or standard input, and format the replies.

Payloads are arbitrary bytes. They are read and shown as UTF-8 by default. With ``--hex``, input and output are
hexadecimal, which represents any bytes exactly. Input that is clearly text loses its byte order mark and is converted
to UTF-8. Any other input is sent unchanged.
"""

from __future__ import annotations

import codecs
import io
import os
import select
import sys
from collections.abc import AsyncGenerator, Iterator
from typing import Annotated, Any

from cyclopts import Parameter

from replog.cli_kit.printing import note
from replog.errors import ConfigError
from replog.text_file_decoding import READ_CHUNK_BYTES, LineSplitter, read_text, without_mark

PAYLOAD_BYTES_MAX = 64 * 2**20
"""The size of the largest frame. The client enforces the cluster's own, lower limit."""

_NAME = "standard input"

Hex = Annotated[bool, Parameter(name="--hex", negative=(), show_default=False)]
Lines = Annotated[bool, Parameter(name="--lines", negative=(), show_default=False)]


def single(word: str | None, *, is_hex: bool) -> bytes:
    """Return the payload given as the argument ``word``, or all of standard input if ``word`` is None.

    Raises:
        ConfigError: Standard input is empty, or ``is_hex`` is set and the payload is not hexadecimal.
    """
    if word is None:
        return _all_input(is_hex=is_hex)
    return _decoded(os.fsencode(word), is_hex=is_hex, where=repr(word))


def _all_input(*, is_hex: bool) -> bytes:
    stdin = stdin_descriptor()
    data = bytearray()
    while chunk := read_available(stdin):
        data += chunk
        if len(data) > PAYLOAD_BYTES_MAX * (3 if is_hex else 1):
            raise ConfigError(f"{_NAME} is larger than any payload can be; use --lines to send each line separately.")
    if not data:
        raise ConfigError(f'{_NAME} is empty, or closed; give the payload as an argument, or "" for none.')
    if is_hex:
        return _decoded(read_text(io.BytesIO(data), name=_NAME, bytes_max=len(data)).encode(), is_hex=True, where=_NAME)
    payload, encoding = without_mark(bytes(data))
    _note_encoding(encoding, payload)
    return payload


def check_no_word(word: str | None) -> None:
    """Raise ``ConfigError`` if a payload argument was given together with ``--lines``."""
    if word is not None:
        raise ConfigError(
            f"--lines reads standard input, so it cannot be combined with the argument {word!r}; give one of the two."
        )


async def lines(*, is_hex: bool) -> AsyncGenerator[list[bytes], None]:
    """Yield the lines of standard input in batches as they arrive, without line endings or blank lines at the end.

    Raises:
        ConfigError: A line is too long or malformed. The lines before it are yielded first.
    """
    import trio

    splitter = LineSplitter(_NAME, line_bytes_max=PAYLOAD_BYTES_MAX * (3 if is_hex else 1), may_be_binary=not is_hex)
    stdin = stdin_descriptor()
    count = 0
    chunk = None
    try:
        while chunk != b"":
            chunk = await trio.to_thread.run_sync(read_available, stdin, abandon_on_cancel=True)
            for batch in splitter.feed(chunk):
                if not count and not is_hex:
                    _note_encoding(splitter.encoding, batch[0])
                for group in _groups(batch, count, is_hex=is_hex):
                    count += len(group)
                    yield group
    except ConfigError as error:
        if count:
            error.add_note(f"the lines up to line {count:,} were sent; later ones were not.")
        raise


def _groups(lines: list[bytes], before: int, *, is_hex: bool) -> Iterator[list[bytes]]:
    """Decode input ``lines`` and yield them as one list of payloads.

    At an invalid line, yield the lines before it and then raise ``ConfigError``. ``before`` is the number of lines
    already read, for the line number in the error.
    """
    group: list[bytes] = []
    try:
        for number, line in enumerate(lines, before + 1):
            group.append(_decoded(line, is_hex=is_hex, where=f"line {number}"))
    except ConfigError:
        if group:
            yield group
        raise
    yield group


def _note_encoding(encoding: str | None, first_payload: bytes) -> None:
    """Report how input is sent if it could be either binary or text in a wide encoding."""
    if encoding and encoding != "utf-8":
        note(f"{_NAME} is {encoding.upper()} text, and is sent as UTF-8; use --hex to send exact bytes")
    elif first_payload.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        note(f"{_NAME} starts like UTF-16, but is sent unchanged as binary; if it is text, save it as UTF-8")


def stdin_descriptor() -> int:
    if sys.stdin.isatty():
        note(f"reading standard input; {'Ctrl-Z and Enter end' if os.name == 'nt' else 'Ctrl-D ends'} it")
    return sys.stdin.fileno()


def read_available(stdin: int) -> bytes:
    """Read the next available bytes from ``stdin``, or b"" at EOF. Wait even if the descriptor is non-blocking."""
    while True:
        try:
            return os.read(stdin, READ_CHUNK_BYTES)
        except BlockingIOError:
            select.select([stdin], [], [])


def _decoded(data: bytes, *, is_hex: bool, where: str) -> bytes:
    if not is_hex:
        return data
    try:
        return bytes.fromhex(data.decode("ascii"))
    except ValueError:
        raise ConfigError(f"{where} is not hexadecimal; write two digits per byte, like 0aff.") from None


def shown(data: bytes, *, is_hex: bool) -> str:
    """Format a reply on one line: as text if it is printable, and otherwise as ``0x`` and hex digits."""
    if is_hex:
        return data.hex()
    text = as_text(data)
    return text if text is not None and text.isprintable() else f"0x{data.hex()}"


def fields(data: bytes) -> dict[str, Any]:
    """Return a reply's ``--json`` fields: the bytes in hex, and the text, which is None unless they are UTF-8."""
    return {"reply": data.hex(), "text": as_text(data)}


def as_text(data: bytes) -> str | None:
    try:
        return data.decode()
    except UnicodeDecodeError:
        return None
