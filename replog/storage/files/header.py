"""The self-describing header page of backup and archive files.

The page has a title line, a line of JSON and the SHA-256 of both, padded with spaces. The file's contents follow. An
operator can read the header with ``head``. It is written last, so a file that has a header is complete. Reading detects
a change to any byte of the page, including the padding.
"""

import hashlib
import os
from pathlib import Path
from typing import Final

import msgspec

from replog.errors import Damaged, Refused

PAGE_BYTES: Final = 16_384


def beginning_of(kind: str) -> bytes:
    """Return the magic prefix that every backup or archive file of the given kind starts with, in any version."""
    return f"replog {kind} ".encode()


def encode_page(kind: str, version: int, facts: msgspec.Struct) -> bytes:
    """Encode the header page of a backup or archive file: a title line, a line of JSON and their SHA-256."""
    text = b"%s%d\n" % (beginning_of(kind), version) + msgspec.json.encode(facts) + b"\n"
    page = text + hashlib.sha256(text).hexdigest().encode() + b"\n"
    assert len(page) <= PAGE_BYTES, len(page)
    return page.ljust(PAGE_BYTES)


def read_page[T: msgspec.Struct](descriptor: int, path: Path, kind: str, version: int, facts: type[T]) -> tuple[T, str]:
    """Read and verify a file's header page. Return its decoded JSON and its SHA-256 in hex.

    Raises:
        Refused: The file is of another kind or version.
        Damaged: The header is corrupt.
        OSError: The file cannot be read.
    """
    try:
        page = os.pread(descriptor, PAGE_BYTES, 0)
    except OSError as error:
        raise OSError(error.errno, error.strerror, str(path)) from None
    title, text, checksum = (*page.split(b"\n", 3)[:3], b"", b"", b"")[:3]
    begin = beginning_of(kind)
    if not title.startswith(begin):
        raise Refused(f"{path} is not a replog {kind}, or its first bytes are corrupt.")
    expected = hashlib.sha256(title + b"\n" + text + b"\n").hexdigest()
    if checksum != expected.encode() or page != b"\n".join((title, text, checksum, b"")).ljust(PAGE_BYTES):
        raise Damaged(f"{path} is corrupt in its first page (the header).")
    if title != begin + str(version).encode():
        raise Refused(
            f"{path} has an unsupported format, {title.decode()[7:]}: this release reads only {kind} {version}. "
            "Use the release that wrote it."
        )
    return msgspec.json.decode(text, type=facts), expected
