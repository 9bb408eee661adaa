"""Serialise a consistent snapshot of the state as a byte stream, generated on demand from a read transaction.

The stream is a sequence of frames that form a hash chain: each frame's digest is keyed with the previous digest, and
the first with the snapshot's name. A corrupt or misplaced frame is thus detected on arrival, and a receiver needs only
the last 16-byte digest to resume after a crash.

```
stream   begin frame, rows frames (tree 0 ascending, then tree 1 ascending), end frame
frame    length of body (4), crc32c over previous digest and length (4), digest (16), body (msgpack)
body     ["b", version, name, applied_through] | ["r", tree, [[key, stored], ...]] | ["e", rows of tree 0, of tree 1]
```

Rows are sent as stored, with their original checksums, and both sides verify them. A snapshot always has the same name
and bytes, for any reader and any chunk size.

The sender remembers about 100 bytes per frame, so it can serve any position to several peers. Each side holds at most
one transaction and one frame in memory.
"""

import hashlib
import struct
import threading
from bisect import bisect_right
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final, Protocol

import crc32c
import lmdb
import msgspec

from replog.errors import Damaged, ReplogError, StorageError
from replog.paxos.ballot import Slot
from replog.storage.lmdb.prefetch import Prefetcher
from replog.support.cleanup import on_error

from .environment import POSITION_KEY, decode_position
from .row_checksums import RECORDS, TREE_NAMES, first_damaged, seal
from .write_buffer import Row

STREAM_VERSION: Final = 3
"""The version that is written. A newer one may be written only once a cluster version guarantees that peers read it."""
READABLE_STREAM_VERSIONS: Final = range(3, STREAM_VERSION + 1)
"""The lower end never rises, because every backup contains a stream."""
FRAME_BYTES: Final = 256 * 1024
"""A frame is closed when its rows reach this size; a row is never split, so a large value makes a large frame."""
READERS_AT_ONCE: Final = 4
"""The number of partly read frames to cache, so that this many concurrent readers need not regenerate them."""
_ROW_BYTES: Final = 8
HEADER = struct.Struct(">II16s")


class Begin(msgspec.Struct, array_like=True, frozen=True, tag="b"):
    """The first frame of a snapshot stream: its format version, name and slot."""

    version: int
    name: bytes
    applied_through: Slot


class Rows(msgspec.Struct, array_like=True, frozen=True, tag="r"):
    """A frame with the next rows of one tree, in ascending key order."""

    tree: int
    pairs: list[Row]


class End(msgspec.Struct, array_like=True, frozen=True, tag="e"):
    """The last frame of a snapshot stream, with the number of rows in each tree."""

    counts: tuple[int, int]


Body = Begin | Rows | End

_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[Body] = msgspec.msgpack.Decoder(Body)


def encode_frame(body: Body, previous: bytes) -> tuple[bytes, bytes]:
    """Encode a frame that follows the frame with the digest ``previous``. Return the frame and its digest."""
    data = _encoder.encode(body)
    digest = hashlib.blake2b(data, digest_size=16, key=previous).digest()
    return HEADER.pack(len(data), _length_checksum(previous, len(data)), digest) + data, digest


def decode_frame(buffer: bytearray, start: int, previous: bytes) -> tuple[Body, int, bytes] | None:
    """Decode the frame at offset ``start``, and return its body, size and digest; None if it is incomplete.

    Raises ``Damaged`` as soon as the bytes at hand show that the frame is corrupt.
    """
    body_start = start + HEADER.size
    if len(buffer) < body_start:
        return None
    length, checksum, digest = HEADER.unpack_from(buffer, start)
    if checksum != _length_checksum(previous, length):
        raise Damaged("a frame of the received state snapshot has a corrupt length")
    if len(buffer) < body_start + length:
        return None
    data = buffer[body_start : body_start + length]
    if hashlib.blake2b(data, digest_size=16, key=previous).digest() != digest:
        raise Damaged("a frame of the received state snapshot is corrupt: it fails its digest check")
    try:
        return _decoder.decode(data), HEADER.size + length, digest
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise Damaged(f"a frame of the received state snapshot can't be decoded: {error}") from error


def _length_checksum(previous: bytes, length: int) -> int:
    return crc32c.crc32c(previous + length.to_bytes(4, "big"))


def bare_stream(applied_through: Slot, records: Mapping[bytes, bytes]) -> tuple[bytes, bytes]:
    """Return the id and bytes of a snapshot for a witness: a few metadata records, and no state machine data."""
    rows = [(key, seal(RECORDS, key, value)) for key, value in sorted(records.items())]
    identity = _encoder.encode((STREAM_VERSION, applied_through, rows))
    name = previous = hashlib.blake2b(identity, digest_size=16, person=b"replog bare").digest()
    stream = b""
    for body in (Begin(STREAM_VERSION, name, applied_through), Rows(RECORDS, rows), End((0, len(rows)))):
        frame, previous = encode_frame(body, previous)
        stream += frame
    return name, stream


class _FrameStart(msgspec.Struct, frozen=True):
    """The stream position and cursor state at the start of a frame, from which the frame can be regenerated."""

    position: int
    previous: bytes
    tree: int
    start: bytes
    counts: tuple[int, int]
    is_begin: bool = False


class SnapshotSource(Protocol):
    """The open file that a snapshot is read from."""

    @property
    def trees(self) -> Sequence[Any]:
        """The handles of the LMDB sub-databases, in the order of ``row_checksums.TREE_NAMES``."""
        ...

    @property
    def prefetcher(self) -> Prefetcher: ...

    def begin_snapshot(self, snapshot: object, ahead_bytes: int) -> lmdb.Transaction[bytes]: ...

    def end_snapshot(self, snapshot: object) -> None: ...

    def expect_scan(self) -> None: ...

    def unreadable(self, error: BaseException) -> ReplogError: ...

    def damaged_row(self, tree: int, key: bytes) -> Damaged: ...


class LmdbStateSnapshot:
    """A ``StateSnapshot`` over an LMDB read transaction. It indexes frame starts, so seeking backwards is cheap.

    Seeking forwards must generate every frame in between. One ``read`` skips only about as many bytes as it may return,
    so a request for a distant position cannot monopolise the disk.
    """

    def __init__(self, source: SnapshotSource, ahead_bytes: int, on_close: Callable[[LmdbStateSnapshot], None]) -> None:
        self._source = source
        self._on_close = on_close
        self._lock = threading.Lock()
        self._transaction: lmdb.Transaction[bytes] | None = source.begin_snapshot(self, ahead_bytes)
        self._trees = list(source.trees)
        self._partly_read: dict[int, bytes] = {}
        """A cache of partly read frames, newest last, so that a large frame is generated only once."""
        self._paused_scan: dict[tuple[int, bytes], Iterator[Row]] = {}
        """The scan of the latest frame, under the tree and the key at which it continues."""
        with on_error(self.close):
            position = decode_position(self._transaction.get(POSITION_KEY))
        self.applied_through = position.applied_through
        identity = _encoder.encode((STREAM_VERSION, position))
        self.name = hashlib.blake2b(identity, digest_size=16, person=b"replog image").digest()
        self._frame_starts = [_FrameStart(0, self.name, 0, b"", (0, 0), is_begin=True)]
        self._starts = [0]
        self._end_bytes: int | None = None

    def read(self, position: int, bytes_max: int) -> tuple[bytes, bool]:
        """Return a chunk and whether it is the last. Raises ``StorageError`` if closed, corrupt or unreadable."""
        with self._lock:
            parts: list[bytes] = []
            size = passed = 0
            passed_max = max(bytes_max, FRAME_BYTES)
            index = bisect_right(self._starts, position) - 1
            while size < bytes_max and (size or passed < passed_max) and not self._is_past_end(index):
                start = self._starts[index]
                frame = self._partly_read.pop(index, b"") or self._frame(index)
                part = frame[max(0, position - start) :]
                parts.append(part)
                size += len(part)
                passed += len(frame) - len(part)
                index += 1
            if size > bytes_max:
                self._partly_read[index - 1] = frame
                if len(self._partly_read) > READERS_AT_ONCE:
                    del self._partly_read[next(iter(self._partly_read))]
            is_last = self._is_past_end(index) and size <= bytes_max
        return b"".join(parts)[:bytes_max], is_last

    def close(self) -> None:
        """Release the snapshot's read transaction. Safe to call from any thread."""
        with self._lock:
            if self._transaction is None:
                return
            self._paused_scan.clear()
            self._transaction.abort()
            self._transaction = None
            self._partly_read.clear()
            self._source.end_snapshot(self)
        self._on_close(self)

    def _is_past_end(self, index: int) -> bool:
        return self._end_bytes is not None and index >= len(self._starts)

    def _frame(self, index: int) -> bytes:
        """Generate frame number ``index``, and record where the next frame starts."""
        place = self._frame_starts[index]
        try:
            body, tree, start, counts = self._body(place)
        except lmdb.Error as error:
            raise self._source.unreadable(error) from error
        frame, digest = encode_frame(body, place.previous)
        if index + 1 == len(self._frame_starts) and self._end_bytes is None:
            position = place.position + len(frame)
            if isinstance(body, End):
                self._end_bytes = position
            else:
                self._frame_starts.append(_FrameStart(position, digest, tree, start, counts))
                self._starts.append(position)
        return frame

    def _body(self, place: _FrameStart) -> tuple[Body, int, bytes, tuple[int, int]]:
        """Return the body of the frame at ``place``, and the tree, key and row counts at which the next one starts."""
        if place.is_begin:
            return Begin(STREAM_VERSION, self.name, self.applied_through), 0, b"", (0, 0)
        tree = place.tree
        start = place.start
        while tree < len(TREE_NAMES):
            pairs = self._pairs(tree, start)
            if pairs:
                first, second = place.counts
                counts = (first + len(pairs), second) if tree == 0 else (first, second + len(pairs))
                return Rows(tree, pairs), tree, pairs[-1][0] + b"\0", counts
            tree += 1
            start = b""
        return End(place.counts), tree, b"", place.counts

    def _pairs(self, tree: int, start: bytes) -> list[Row]:
        """Return the rows of one frame. Frame boundaries are part of the format and must not depend on the reader."""
        if self._transaction is None:
            raise StorageError(
                "can't read this state snapshot because it is closed; the transfer continues from another one"
            )
        self._source.expect_scan()
        rows = self._paused_scan.pop((tree, start), None)
        if rows is None:
            rows = self._source.prefetcher.scan(self._transaction, TREE_NAMES[tree], self._trees[tree], start)
        pairs: list[Row] = []
        size = 0
        for pair in rows:
            pairs.append(pair)
            size += len(pair[0]) + len(pair[1]) + _ROW_BYTES
            if size >= FRAME_BYTES:
                self._paused_scan = {(tree, pair[0] + b"\0"): rows}
                break
        damaged = first_damaged(tree, pairs)
        if damaged is not None:
            raise self._source.damaged_row(tree, damaged)
        return pairs
