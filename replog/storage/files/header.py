"""Files that say what they are: behind a title and a line of JSON stands the sha256 of both, then spaces to the end of
the page, then the contents.

A person can read it with ``head``, and a file that has its page is whole, since the page is written last.

Never: take a page for sound that has one byte changed.
"""

from __future__ import annotations

import hashlib
import os
from pathlib import Path
from typing import Final, TypeVar

import msgspec

from replog.errors import Damaged, Refused

PAGE_BYTES: Final = 16_384

_T = TypeVar("_T", bound=msgspec.Struct)


def beginning_of(kind: str) -> bytes:
    """What every file of this kind begins with, whatever its version."""
    return f"replog {kind} ".encode()


def encode_page(kind: str, version: int, facts: msgspec.Struct) -> bytes:
    """The first page of a file of this kind."""
    told = b"%s%d\n" % (beginning_of(kind), version) + msgspec.json.encode(facts) + b"\n"
    page = told + hashlib.sha256(told).hexdigest().encode() + b"\n"
    assert len(page) <= PAGE_BYTES, len(page)
    return page.ljust(PAGE_BYTES)


def read_page(descriptor: int, path: Path, kind: str, version: int, facts: type[_T]) -> tuple[_T, str]:
    """The facts of the file ``path``, and the sha256 of its page in hex.

    Raises
    ------
    Refused: it is no such file, or one of another version.
    Damaged: its page is not as it was written.
    OSError: it can't be read.
    """
    try:
        page = os.pread(descriptor, PAGE_BYTES, 0)
    except OSError as error:
        raise OSError(error.errno, error.strerror, str(path)) from None
    title, told, checksum = (*page.split(b"\n", 3)[:3], b"", b"", b"")[:3]
    begin = beginning_of(kind)
    if not title.startswith(begin):
        raise Refused(f"{path} is no {kind} of replog, or its first bytes are damaged.")
    expected = hashlib.sha256(title + b"\n" + told + b"\n").hexdigest()
    if checksum != expected.encode() or page != b"\n".join((title, told, checksum, b"")).ljust(PAGE_BYTES):
        raise Damaged(f"{path} is damaged in its first page, which says what it is.")
    if title != begin + str(version).encode():
        raise Refused(
            f"{path} is a {title.decode()[7:]}, and this release reads {kind} {version}: use the one that made it."
        )
    return msgspec.json.decode(told, type=facts), expected
