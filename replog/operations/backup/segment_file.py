"""The file format of the log archive: hash-chained segments, each with a run of chosen slots.

```
file      a header page (``storage.files.header``), then [slot, value] of each slot in msgpack, compressed with zlib
name      00000000000000000001-00000000000000001234.segment: the first and last slot, so names sort in log order
chain     ``previous`` is the sha256 of the previous segment's header; a header has the sha256 of its contents
```

The headers alone show whether a segment is missing or was replaced. The archiver checks the chain whenever it adds a
segment, so that a gap is found before a restore needs the archive.

The format uses zlib. A log under full load grows by a few MB/s, and zlib level 1 compresses about 100 MB/s.
"""

import hashlib
import os
import zlib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import attrs
import msgspec

from replog.errors import Damaged
from replog.paxos.ballot import Slot
from replog.paxos.values import stamp_of
from replog.process.operating_system import fsync
from replog.storage.files.atomic import create_private_file, fsync_directory, write_at
from replog.storage.files.header import PAGE_BYTES, encode_page, read_page

_ENDING: Final = ".segment"
PARTIAL_NAME: Final = f"new{_ENDING}.partial"
_KIND: Final = "segment"
_VERSION: Final = 1
_LEVEL: Final = 1
_READ_BYTES: Final = 2**20

_encoder = msgspec.msgpack.Encoder()


class SegmentFacts(msgspec.Struct, frozen=True, kw_only=True):
    """The header of a segment.

    Attributes:
        cluster_id: The cluster's id in hex.
        previous: The sha256 of the previous segment's header. Empty if this segment starts a chain.
        time_ms: The newest timestamp in the segment, or 0 if it has none.
        sha256: The hash of the bytes after the header.
        digest_slot: A slot in this segment for which the replicas' state digest is known, or 0.
        digest: That digest in hex, or "".
    """

    cluster_id: str
    first_slot: Slot
    last_slot: Slot
    time_ms: int
    previous: str
    value_bytes: int
    sha256: str
    digest_slot: Slot = Slot(0)
    digest: str = ""


@attrs.define(unsafe_hash=True)
class Segment:
    """A stored segment.

    Attributes:
        link: The hash of its header, which the next segment records as ``previous``.
        is_verified: Whether its contents matched their hash when they were last checked.
    """

    path: Path
    facts: SegmentFacts
    link: str
    is_verified: bool = attrs.field(default=False, eq=False)

    @property
    def tag(self) -> str:
        """The part of a name that tells this segment from another archiver's segment of the same slots."""
        return self.link[:16]


def segment_name(facts: SegmentFacts, tag: str = "") -> str:
    slots = f"{facts.first_slot:020}-{facts.last_slot:020}"
    return f"{slots}.{tag}{_ENDING}" if tag else f"{slots}{_ENDING}"


class SegmentWriter:
    """Writes one segment, slot by slot. Its methods raise ``OSError``.

    Args:
        folder: The archive directory.
        cluster_id: The cluster's id in hex.
        previous: The preceding segment, or None to start a chain.
        is_tagged: Whether the name gets the segment's ``tag``, because other archivers may upload to the same store.
    """

    def __init__(self, folder: Path, cluster_id: str, previous: Segment | None, *, is_tagged: bool = False) -> None:
        self._is_tagged = is_tagged
        self._folder = folder
        self._cluster_id = cluster_id
        self._previous = previous
        self._partial = folder / PARTIAL_NAME
        self._descriptor = create_private_file(self._partial)
        self._position = PAGE_BYTES
        self._packer = zlib.compressobj(_LEVEL)
        self._sum = hashlib.sha256()
        self._first: Slot | None = None
        self._last = Slot(0)
        self._time_ms = 0
        self.value_bytes = 0

    def add(self, slot: Slot, value: bytes) -> None:
        """Append the next consecutive slot."""
        assert self._first is None or slot == self._last + 1, (slot, self._last)
        self._first = self._first or slot
        self._last = slot
        self._time_ms = max(self._time_ms, stamp_of(value))
        self.value_bytes += len(value)
        self._write(self._packer.compress(_encoder.encode((slot, value))))

    def _write(self, packed: bytes) -> None:
        self._sum.update(packed)
        write_at(self._descriptor, self._partial, packed, self._position)
        self._position += len(packed)

    def finish(self, digests: Mapping[Slot, str] = frozendict()) -> Segment:
        """Fsync the segment and give it its final name. ``digests`` maps slots to known state digests in hex."""
        assert self._first is not None, "a segment has a slot"
        known = max((slot for slot in digests if self._first <= slot <= self._last), default=Slot(0))
        self._write(self._packer.flush())
        facts = SegmentFacts(
            cluster_id=self._cluster_id,
            first_slot=self._first,
            last_slot=self._last,
            time_ms=self._time_ms,
            previous=self._previous.link if self._previous else "",
            value_bytes=self.value_bytes,
            sha256=self._sum.hexdigest(),
            digest_slot=known,
            digest=digests.get(known, ""),
        )
        write_at(self._descriptor, self._partial, encode_page(_KIND, _VERSION, facts), 0)
        fsync(self._descriptor, self._partial)
        self._close()
        tag = read_segment_header(self._partial).tag if self._is_tagged else ""
        path = self._folder / segment_name(facts, tag)
        self._partial.rename(path)
        fsync_directory(self._folder)
        return read_segment_header(path)

    def discard(self) -> None:
        """Close and delete the temporary file of a segment that was not finished. Never raises."""
        with suppress(OSError):
            self._close()
        with suppress(OSError):
            self._partial.unlink()

    def _close(self) -> None:
        descriptor, self._descriptor = self._descriptor, -1
        if descriptor >= 0:
            os.close(descriptor)


def read_segment_header(path: Path) -> Segment:
    """Read the header of an archive segment.

    Raises:
        Refused: This release cannot read the file as a segment.
        Damaged: The header is corrupt.
        OSError: The file cannot be read.
    """
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        facts, link = read_page(descriptor, path, _KIND, _VERSION, SegmentFacts)
    finally:
        os.close(descriptor)
    return Segment(path, facts, link)


def read_segment(segment: Segment) -> Iterator[tuple[Slot, bytes]]:
    """Yield the slots of a segment with their values.

    Raises:
        Damaged: The contents do not match their checksum. No slot is yielded.
        OSError: The file cannot be read.
    """
    try:
        unpacked = zlib.decompress(_contents(segment))
    except zlib.error:
        raise _corrupt(segment) from None
    decoder = msgspec.msgpack.Decoder(list[tuple[Slot, bytes]])
    count = segment.facts.last_slot - segment.facts.first_slot + 1
    yield from decoder.decode(b"\xdd" + count.to_bytes(4, "big") + unpacked)


def end_of(chain: Sequence[Segment]) -> dict[Slot, bytes]:
    """Return the archive's last slots, starting at the last one with a timestamp. Raises ``Damaged`` or ``OSError``.

    The archiver compares these slots with the running cluster's log to detect a recreated cluster. A timestamped slot
    is needed for that, because slots without one, such as a new leader's first entry, can be identical in two clusters.
    """
    end: dict[Slot, bytes] = {}
    for segment in reversed(chain):
        slots = list(read_segment(segment))
        first = max((place for place, (_, value) in enumerate(slots) if stamp_of(value)), default=0)
        end = dict(slots[first:]) | end
        if segment.facts.time_ms:
            break
    return end


def check_segment(segment: Segment) -> None:
    """Verify the checksum of a segment's contents. Raises ``Damaged`` on a mismatch, or ``OSError``."""
    segment.is_verified = False
    _contents(segment)


def damage_of(segment: Segment) -> str:
    """Describe a corrupt or deleted segment, or return "" for an intact one. Raises any other ``OSError``."""
    try:
        check_segment(segment)
    except (Damaged, FileNotFoundError) as error:
        return str(error)
    return ""


def _contents(segment: Segment) -> bytes:
    """Return the compressed slots. After they were hashed once, the header and zlib's checksum reveal a change."""
    with segment.path.open("rb") as file:
        page = file.read(PAGE_BYTES)
        packed = file.read()
    is_intact = segment.is_verified or hashlib.sha256(packed).hexdigest() == segment.facts.sha256
    if not is_intact or segment.link.encode() not in page:
        raise _corrupt(segment)
    segment.is_verified = True
    return packed


def _corrupt(segment: Segment) -> Damaged:
    return Damaged(
        f"{segment.path} is corrupt: slots {segment.facts.first_slot:,} to {segment.facts.last_slot:,} do not match "
        "their checksum. Restore the file from a copy if you have one."
    )


def slots_after(segments: Sequence[Segment], slot: Slot) -> Iterator[tuple[Slot, bytes]]:
    """Yield the slots after ``slot`` from consecutive or overlapping segments. Raises ``Damaged`` or ``OSError``."""
    for segment in segments:
        if segment.facts.last_slot > slot:
            yield from ((number, value) for number, value in read_segment(segment) if number > slot)
            slot = segment.facts.last_slot


def digests_of(segments: Iterable[Segment]) -> dict[Slot, str]:
    """Return the state digests that the segments record, in hex, by slot."""
    return {segment.facts.digest_slot: segment.facts.digest for segment in segments if segment.facts.digest}
