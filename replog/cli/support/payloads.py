"""Bytes as people write and read them on a command line: text, hexadecimal, standard input, a line each.

Commands and answers are opaque to the log. Text is taken and shown as UTF-8; with ``--hex`` everything is hexadecimal
both ways, which is exact for any bytes.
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

CHUNK_BYTES = 65_536

Hex = Annotated[bool, Parameter(name="--hex", negative=(), show_default=False)]
Lines = Annotated[bool, Parameter(name="--lines", negative=(), show_default=False)]


def single(word: str | None, *, is_hex: bool) -> bytes:
    """What a word of the command line says; without a word, all of standard input.

    Raises ``ConfigError`` for what is no hexadecimal and should be, and for a standard input that has nothing.
    """
    if word is None:
        stdin = _stdin()
        data = b"".join(iter(lambda: _arrived(stdin), b""))
        if not data:
            raise ConfigError('standard input is empty, or closed; give what to send as a word, or "" for nothing.')
        return _decoded(data, is_hex=is_hex, where="standard input")
    return _decoded(os.fsencode(word), is_hex=is_hex, where=repr(word))


def check_no_word(word: str | None) -> None:
    """Raises ``ConfigError`` if ``--lines`` has a word beside it."""
    if word is not None:
        raise ConfigError(f"--lines reads standard input, and {word!r} is given too; give one of the two.")


async def lines(*, is_hex: bool) -> AsyncGenerator[list[bytes], None]:
    """The lines of standard input without their ends, as many at a time as have arrived; an empty one is empty bytes.

    Raises ``ConfigError`` naming the line that is no hexadecimal and should be, behind those that came before it.
    """
    import trio

    stdin, count, rest = _stdin(), 0, b""
    while chunk := await trio.to_thread.run_sync(_arrived, stdin, abandon_on_cancel=True):
        *whole, rest = (rest + chunk).split(b"\n")
        for group in _groups(whole, count, is_hex=is_hex):
            yield group
        count += len(whole)
    for group in _groups([rest] if rest else [], count, is_hex=is_hex):
        yield group


def _groups(lines: list[bytes], before: int, *, is_hex: bool) -> Iterator[list[bytes]]:
    """What the lines mean, up to one that means nothing; ``before``: how many there were."""
    group: list[bytes] = []
    try:
        for number, line in enumerate(lines, before + 1):
            group.append(_decoded(line.removesuffix(b"\r"), is_hex=is_hex, where=f"line {number}"))
    except ConfigError as error:
        if group:
            yield group
        if before or group:
            error.add_note("the lines before it were sent, and nothing from there on.")
        raise
    if group:
        yield group


def _stdin() -> int:
    if sys.stdin.isatty():
        note("reading standard input; Ctrl-D ends it")
    return sys.stdin.fileno()


def _arrived(stdin: int) -> bytes:
    """What has come, as soon as something has; nothing at its end. Some programs leave it so that reading does not
    wait."""
    while True:
        try:
            return os.read(stdin, CHUNK_BYTES)
        except BlockingIOError:
            select.select([stdin], [], [])


def _decoded(data: bytes, *, is_hex: bool, where: str) -> bytes:
    if not is_hex:
        return data
    try:
        return bytes.fromhex(data.decode("ascii"))
    except ValueError:
        raise ConfigError(f"{where} is not hexadecimal; write two digits a byte, like 0aff.") from None


def shown(data: bytes, *, is_hex: bool) -> str:
    """An answer on one line: as text if it is text that a terminal can show as it is, otherwise ``0x`` and digits."""
    if is_hex:
        return data.hex()
    text = as_text(data)
    return text if text is not None and text.isprintable() else f"0x{data.hex()}"


def fields(data: bytes) -> dict[str, Any]:
    """An answer for ``--json``: its bytes in hexadecimal, and the text they are or null."""
    return {"reply": data.hex(), "text": as_text(data)}


def as_text(data: bytes) -> str | None:
    try:
        return data.decode()
    except UnicodeDecodeError:
        return None
