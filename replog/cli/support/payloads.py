"""Read command and query payloads from arguments or standard input, and format the replies.

Payloads are arbitrary bytes. They are read and shown as UTF-8 by default. With ``--hex``, input and output are
hexadecimal, which represents any bytes exactly.
"""

from __future__ import annotations

import os
import select
import sys
from collections.abc import AsyncGenerator, Iterator
from typing import Annotated, Any

from cyclopts import Parameter

from replog.cli_kit.printing import note
from replog.errors import ConfigError

READ_BYTES = 65_536

Hex = Annotated[bool, Parameter(name="--hex", negative=(), show_default=False)]
Lines = Annotated[bool, Parameter(name="--lines", negative=(), show_default=False)]


def single(word: str | None, *, is_hex: bool) -> bytes:
    """Return the payload given as the argument ``word``, or all of standard input if ``word`` is None.

    Raises:
        ConfigError: Standard input is empty, or ``is_hex`` is set and the payload is not hexadecimal.
    """
    if word is None:
        stdin = _stdin()
        data = b"".join(iter(lambda: _read_available(stdin), b""))
        if not data:
            raise ConfigError('standard input is empty, or closed; give the payload as an argument, or "" for none.')
        return _decoded(data, is_hex=is_hex, where="standard input")
    return _decoded(os.fsencode(word), is_hex=is_hex, where=repr(word))


def check_no_word(word: str | None) -> None:
    """Raise ``ConfigError`` if a payload argument was given together with ``--lines``."""
    if word is not None:
        raise ConfigError(
            f"--lines reads standard input, so it cannot be combined with the argument {word!r}; give one of the two."
        )


async def lines(*, is_hex: bool) -> AsyncGenerator[list[bytes], None]:
    """Yield the lines of standard input in batches as they arrive, without line endings. Empty lines are kept.

    Raises:
        ConfigError: ``is_hex`` is set and a line is not hexadecimal. The lines before it are yielded first.
    """
    import trio

    stdin, count, rest = _stdin(), 0, b""
    while chunk := await trio.to_thread.run_sync(_read_available, stdin, abandon_on_cancel=True):
        *whole, rest = (rest + chunk).split(b"\n")
        for group in _groups(whole, count, is_hex=is_hex):
            yield group
        count += len(whole)
    for group in _groups([rest] if rest else [], count, is_hex=is_hex):
        yield group


def _groups(lines: list[bytes], before: int, *, is_hex: bool) -> Iterator[list[bytes]]:
    """Decode input ``lines`` and yield them as one list of payloads.

    At an invalid line, yield the lines before it and then raise ``ConfigError``. ``before`` is the number of lines
    already read, for the line number in the error.
    """
    group: list[bytes] = []
    try:
        for number, line in enumerate(lines, before + 1):
            group.append(_decoded(line.removesuffix(b"\r"), is_hex=is_hex, where=f"line {number}"))
    except ConfigError as error:
        if group:
            yield group
        if before or group:
            error.add_note("the lines before it were sent; this line and later ones were not.")
        raise
    if group:
        yield group


def _stdin() -> int:
    if sys.stdin.isatty():
        note("reading standard input; Ctrl-D ends it")
    return sys.stdin.fileno()


def _read_available(stdin: int) -> bytes:
    """Read the next available bytes from ``stdin``, or b"" at EOF. Wait even if the descriptor is non-blocking."""
    while True:
        try:
            return os.read(stdin, READ_BYTES)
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
