"""A backup: a page that says what it is (``storage.files.header``), and behind it a snapshot of the state (``snapshot``).

The page has the stream's checksum; where that fails, the frames of the stream say where.

Never: overwrite a backup by half of one.
"""

from __future__ import annotations

import fcntl
import hashlib
import os
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from replog.errors import Damaged, Refused
from replog.paxos.ballot import Slot
from replog.storage.files.atomic import sync_folder, write_at
from replog.storage.files.header import PAGE_BYTES, beginning_of, encode_page, read_page

from .interface import StateStore
from .rows import RECORDS, SUM_BYTES, is_sound
from .snapshot_stream import FRAME_BYTES, HEADER, STREAM_VERSION, Body, End, Rows, decode_frame
from .write_buffer import Row

_KIND: Final = "backup"
BACKUP_BEGINNING: Final = beginning_of(_KIND)
_VERSION: Final = 1
_READ_BYTES: Final = 4 * 2**20

Progress = Callable[[int, int], None]
"""How many bytes are done, and of how many."""


class BackupFacts(msgspec.Struct, frozen=True, kw_only=True):
    """What a backup is.

    Parameters
    ----------
    cluster_id, snapshot, digest: in hex; ``digest`` is the state's running one at ``slot``.
    slot: the last one that the state has applied.
    log_time_ms, made_at_ms: log time there, and the clock of whoever made the backup; milliseconds since 1970.
    node: from whom it comes.
    is_compared: whether a quorum was seen to have the same digest.
    members: the voters, and where each is reached.
    release: of the program that made it.
    terms: what the log was run under (``apply.compatibility``).
    stream_version, stream_bytes, sha256: of what follows the page.
    genesis: with which batch the cluster began, in hex; empty where a release before began it.
    """

    cluster_id: str
    slot: Slot
    log_time_ms: int
    digest: str
    made_at_ms: int
    node: str
    is_compared: bool
    members: dict[str, str]
    release: str
    terms: dict[str, str]
    snapshot: str
    stream_bytes: int
    sha256: str
    stream_version: int = STREAM_VERSION
    genesis: str = ""


class BackupWriter:
    """Writes a backup beside its place, and puts it there when it is whole.

    Parameters
    ----------
    partial: what it is called until then, in the folder where it will be; what an interrupted one left is written over.

    Raises
    ------
    Refused: another process writes one there.
    OSError: it can't be written.
    """

    def __init__(self, partial: Path) -> None:
        self._partial = partial
        try:
            self._descriptor = _opened_alone(partial)
        except (BlockingIOError, FileExistsError):
            raise Refused(f"another process is writing a backup to {partial}; wait for it, or name another.") from None
        self._is_finished = False
        self.begin()

    def begin(self) -> None:
        """The stream comes from its beginning."""
        os.ftruncate(self._descriptor, 0)
        self.stream_bytes = 0
        self._sum = hashlib.sha256()

    def add(self, data: bytes) -> None:
        """The next bytes of the stream."""
        write_at(self._descriptor, self._partial, data, PAGE_BYTES + self.stream_bytes)
        self._sum.update(data)
        self.stream_bytes += len(data)

    @property
    def sha256(self) -> str:
        """Of the stream."""
        return self._sum.hexdigest()

    def records(self) -> dict[bytes, bytes]:
        """The Applier's own records, as they stand in the stream."""
        return dict(_records(lambda position, size: os.pread(self._descriptor, size, PAGE_BYTES + position)))

    def finish(self, facts: BackupFacts, path: Path) -> None:
        """The stream is whole, and this is what it is: durable as ``path`` when this returns."""
        write_at(self._descriptor, self._partial, encode_page(_KIND, _VERSION, facts), 0)
        os.fsync(self._descriptor)
        self._partial.rename(path)
        self._is_finished = True
        sync_folder(path.parent)

    def close(self) -> None:
        """What is not finished is gone."""
        if not self._is_finished:
            self._partial.unlink(missing_ok=True)
        os.close(self._descriptor)


def _opened_alone(partial: Path) -> int:
    """A new file, locked, in the place of what an interrupted backup left.

    Raises ``BlockingIOError`` and ``FileExistsError`` if another process has begun one there.
    """
    with suppress(FileNotFoundError):
        left = os.open(partial, os.O_RDWR | os.O_NOFOLLOW | os.O_CLOEXEC)
        try:
            fcntl.flock(left, fcntl.LOCK_EX | fcntl.LOCK_NB)
            partial.unlink()
        finally:
            os.close(left)
    descriptor = os.open(partial, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        if not partial.exists() or not os.path.samestat(os.fstat(descriptor), partial.stat()):
            raise FileExistsError(partial)  # another one took it for a left one before it was locked
    except BaseException:
        os.close(descriptor)
        raise
    return descriptor


def _records(read: Callable[[int, int], bytes]) -> Iterator[Row]:
    """Rows of the second tree; frames of the first one are passed over unread."""
    position = 0
    previous = b""
    while header := read(position, HEADER.size + 8):
        length, _, digest = HEADER.unpack_from(header)
        if header[HEADER.size :].startswith(b"\x93\xa1r\x01"):
            frame = decode_frame(bytearray(read(position, HEADER.size + length)), 0, previous)
            assert frame is not None, position
            body = frame[0]
            assert isinstance(body, Rows), position
            for key, stored in body.pairs:
                if not is_sound(RECORDS, key, stored):
                    raise Damaged("a record of the state fails its checksum")
                yield key, stored[:-SUM_BYTES]
        position, previous = position + HEADER.size + length, digest


class BackupFile:
    """A backup that is there, open as long as the block lasts.

    Raises
    ------
    Refused: it is none, or one of another release's form.
    Damaged: its first page is.
    OSError: it can't be read.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self._descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            self.facts = self._read_page()
        except BaseException:
            os.close(self._descriptor)
            raise

    def __enter__(self) -> BackupFile:
        return self

    def __exit__(self, *_error: object) -> None:
        os.close(self._descriptor)

    def _read_page(self) -> BackupFacts:
        facts, _ = read_page(self._descriptor, self.path, _KIND, _VERSION, BackupFacts)
        if facts.stream_version != STREAM_VERSION:
            raise Refused(
                f"{self.path} holds a state of form {facts.stream_version}, and this release reads {STREAM_VERSION}; "
                f"use release {facts.release} to restore it, then replace its nodes one by one."
            )
        return facts

    @property
    def is_complete(self) -> bool:
        """Whether it is as long as it says."""
        return os.fstat(self._descriptor).st_size == PAGE_BYTES + self.facts.stream_bytes

    def _read(self, position: int, size: int) -> bytes:
        return os.pread(self._descriptor, size, PAGE_BYTES + position)

    def records(self) -> dict[bytes, bytes]:
        """The Applier's own records, as they stand in the stream."""
        return dict(_records(self._read))

    def check(self, progress: Progress = lambda _done, _all: None) -> None:
        """Read every byte. Raises ``Damaged`` naming the place of the first one that is not as it was written."""
        facts = self.facts
        found = hashlib.sha256()
        position = 0
        while data := self._read(position, _READ_BYTES):
            found.update(data)
            position += len(data)
            progress(position, facts.stream_bytes)
        if position == facts.stream_bytes and found.hexdigest() == facts.sha256:
            return
        raise Damaged(f"{self.path} is damaged {self._damaged_place(position)}; {_OTHER}.")

    def _damaged_place(self, size: int) -> str:
        """Where, by the frame that is not the one that was written there."""
        position, previous, body = 0, bytes.fromhex(self.facts.snapshot), None
        while position < size:
            try:
                body, length, previous = self._frame(position, previous)
            except Damaged as error:
                return f"from byte {PAGE_BYTES + position:,} on ({error})"
            position += length
            if isinstance(body, End):
                break
        if position < size:
            return f"from byte {PAGE_BYTES + position:,} on, where it should end"
        return (
            f"at its end: it has {PAGE_BYTES + size:,} bytes and should have {PAGE_BYTES + self.facts.stream_bytes:,}"
        )

    def _frame(self, position: int, previous: bytes) -> tuple[Body, int, bytes]:
        """Raises ``Damaged``."""
        buffer = bytearray(self._read(position, HEADER.size + 2 * FRAME_BYTES))
        frame = decode_frame(buffer, 0, previous)
        if frame is None and len(buffer) >= HEADER.size:
            buffer += self._read(position + len(buffer), HEADER.unpack_from(buffer)[0])
            frame = decode_frame(buffer, 0, previous)
        if frame is None:
            raise Damaged("the file ends there, in the middle")
        return frame

    def load(self, store: StateStore, progress: Progress = lambda _done, _all: None) -> None:
        """Put the state into ``store``, in the place of what it has.

        Raises
        ------
        Damaged: the backup is; the message names the place.
        StorageFull, StorageError: it can't be written.
        """
        facts = self.facts
        name = bytes.fromhex(facts.snapshot)
        store.begin_install(name)
        found = hashlib.sha256()
        position = 0
        while data := self._read(position, _READ_BYTES):
            found.update(data)
            store.install_chunk(position, data)
            position += len(data)
            progress(position, facts.stream_bytes)
        if found.hexdigest() != facts.sha256:
            self.check()
        store.finish_install(facts.slot)


_OTHER: Final = "take another backup (`replog backup verify` says which are whole)"
