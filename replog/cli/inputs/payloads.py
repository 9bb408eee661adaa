"""Read command and query payloads from arguments or standard input, and format the replies.

Payloads are arbitrary bytes. They are read and shown as UTF-8 by default. With ``--hex``, input and output are
hexadecimal, which represents any bytes exactly. Text with a byte order mark is converted to UTF-8, and any other
payload is sent unchanged. ``--lines`` reads text, so binary payloads need ``--hex`` there.
"""

import io
import os
import re
import select
import sys
from collections.abc import AsyncGenerator, Iterator
from contextlib import suppress
from typing import Annotated, Any

import webencodings
from cyclopts import Parameter
lazy import trio

from replog.cli.kit.printing import print_note
from replog.errors import ConfigError
from replog.support.text_file_decoding import READ_CHUNK_BYTES, LineDecoder, read_text

PAYLOAD_BYTES_MAX = 64 * 2**20
"""The size of the largest frame. The client enforces the cluster's own, lower limit."""

_NAME = "standard input"
_CONTROL = re.compile("[\x00-\x08\x0e-\x1f]")
_BLANK_LINES_HELD_MAX = 65_536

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


def _input_bytes_max(*, is_hex: bool) -> int:
    """Return the most input that one payload can take. In hexadecimal, a byte takes two digits and a space."""
    return PAYLOAD_BYTES_MAX * (3 if is_hex else 1)


def _all_input(*, is_hex: bool) -> bytes:
    stdin = stdin_descriptor()
    data = bytearray()
    while chunk := read_available(stdin):
        data += chunk
        if len(data) > _input_bytes_max(is_hex=is_hex):
            raise ConfigError(f"{_NAME} is larger than any payload can be; use --lines to send each line separately.")
    if not data:
        raise ConfigError(f'{_NAME} is empty, or closed; give the payload as an argument, or "" for none.')
    if is_hex:
        return _decoded(read_text(io.BytesIO(data), name=_NAME, bytes_max=len(data)).encode(), is_hex=True, where=_NAME)
    return _without_mark(bytes(data))


def _without_mark(payload: bytes) -> bytes:
    """Convert text with a byte order mark to plain UTF-8. Return any other payload unchanged."""
    with suppress(UnicodeDecodeError):
        text, encoding = webencodings.decode(payload, "utf-8", "strict")
        may_be_binary = encoding.name != "utf-8" and not text.encode("ascii", "ignore")  # any bytes look like UTF-16
        if not (may_be_binary or _CONTROL.search(text)):
            return str(text).encode()
    return payload


def check_no_word(word: str | None) -> None:
    """Raise ``ConfigError`` if a payload argument was given together with ``--lines``."""
    if word is not None:
        raise ConfigError(
            f"--lines reads standard input, so it cannot be combined with the argument {word!r}; give one of the two."
        )


async def lines(*, is_hex: bool) -> AsyncGenerator[list[bytes]]:
    """Yield the lines of standard input in batches as they arrive, without line endings or blank lines at the end.

    Raises:
        ConfigError: A line is too long or malformed. The lines before it are yielded first.
    """
    decoder = LineDecoder(
        _NAME,
        line_bytes_max=_input_bytes_max(is_hex=is_hex),
        advice="save it as UTF-8, or use --hex for exact bytes",
        allows_nul=True,
        prefers_lf=True,
    )
    stdin = stdin_descriptor()
    sent_count = 0
    held: list[bytes] = []  # blank lines stay here until another line follows
    chunk = None
    while chunk != b"":
        chunk = await trio.to_thread.run_sync(read_available, stdin, abandon_on_cancel=True)
        failure = None
        ready_count = 0
        try:
            for line in bare_lines(decoder, chunk):
                held.append(_decoded(line, is_hex=is_hex, where=f"line {sent_count + len(held) + 1}"))
                if line.strip(b" \t") or len(held) > _BLANK_LINES_HELD_MAX:
                    ready_count = len(held)
        except ConfigError as error:
            failure = error
        if ready_count:
            yield held[:ready_count]
            del held[:ready_count]
            sent_count += ready_count
        if failure is not None:
            if sent_count:
                failure.add_note(f"the lines up to line {sent_count:,} were sent; later ones were not.")
            raise failure


def bare_lines(decoder: LineDecoder, chunk: bytes) -> Iterator[bytes]:
    """Yield the lines that ``chunk`` completes in UTF-8, without their endings."""
    for line in decoder.feed(chunk):
        unmarked = line.removeprefix("\ufeff")  # files that were joined with `cat` have a mark on a later line too
        yield unmarked.removesuffix("\n").removesuffix("\r").encode()


def stdin_descriptor() -> int:
    if sys.stdin.isatty():
        print_note(f"reading standard input; {'Ctrl-Z and Enter end' if os.name == 'nt' else 'Ctrl-D ends'} it")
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
