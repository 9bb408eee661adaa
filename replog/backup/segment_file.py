"""An archive of the log: runs of chosen slots, each in a file that names the one before it.

```
file      page (``storage.files.header``), contents: [slot, value] of each slot in msgpack, one after the other, through zlib
name      00000000000000000001-00000000000000001234.segment: its first and last slot, so names stand in their order
chain     ``previous`` is the sha256 of the page of the segment before; a page has the sha256 of its contents
```

So the pages alone show whether anything is missing or was exchanged, and the chain is looked at whenever something is
added to it: whoever needs it, on the worst of days, must not be the first to find a gap.

zlib and not zstd, which Python has since 3.14 only: a log under full load brings some MB a second, and level 1 packs a
hundred (docs/STORAGE.md has the figures).
"""

from __future__ import annotations

import hashlib
import os
import re
import zlib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from types import MappingProxyType
from typing import Final

import attrs
import msgspec

from replog.errors import Damaged, Refused
from replog.paxos.ballot import Slot
from replog.paxos.values import stamp_of
from replog.storage.files.atomic import open_anew, sync_folder, write_at
from replog.storage.files.header import PAGE_BYTES, encode_page, read_page

_ENDING: Final = ".segment"
_KIND: Final = "segment"
_VERSION: Final = 1
_NAME: Final = re.compile(r"(\d{20})-(\d{20})\.segment")
_LEVEL: Final = 1
_READ_BYTES: Final = 2**20

_encoder = msgspec.msgpack.Encoder()


class SegmentFacts(msgspec.Struct, frozen=True, kw_only=True):
    """What a segment is.

    Parameters
    ----------
    cluster_id: in hex.
    previous: sha256 of the page of the segment before; empty: a chain begins here.
    time_ms: the newest stamp in it, 0 if there is none.
    sha256: of what follows the page.
    digest_slot, digest: a slot of this segment, and the digest (hex) of the replicas' state behind it; 0, "": unknown.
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


@attrs.frozen
class Segment:
    """A segment that is there; ``link`` is what the next one names it by."""

    path: Path
    facts: SegmentFacts
    link: str


class SegmentWriter:
    """One segment, while its slots come.

    Parameters
    ----------
    folder: of the archive.
    cluster_id: in hex.
    previous: the segment before it; None: a chain begins.

    Raises ``OSError``.
    """

    def __init__(self, folder: Path, cluster_id: str, previous: Segment | None) -> None:
        self._folder = folder
        self._cluster_id = cluster_id
        self._previous = previous
        self._partial = folder / f"new{_ENDING}.partial"
        self._descriptor = open_anew(self._partial)
        self._position = PAGE_BYTES
        self._packer = zlib.compressobj(_LEVEL)
        self._sum = hashlib.sha256()
        self._first: Slot | None = None
        self._last = Slot(0)
        self._time_ms = 0
        self.value_bytes = 0

    def add(self, slot: Slot, value: bytes) -> None:
        """The next slot."""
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

    def finish(self, digests: Mapping[Slot, str] = MappingProxyType({})) -> Segment:
        """Durable under its name when this returns. ``digests``: of the state behind some slots, in hex."""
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
        os.fsync(self._descriptor)
        os.close(self._descriptor)
        path = self._folder / f"{self._first:020}-{self._last:020}{_ENDING}"
        self._partial.rename(path)
        sync_folder(self._folder)
        return look_at_segment(path)


def look_at_segment(path: Path) -> Segment:
    """Read the page of a segment. Raises ``Refused`` and ``Damaged``, see ``read_page``, and ``OSError``."""
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        facts, link = read_page(descriptor, path, _KIND, _VERSION, SegmentFacts)
    finally:
        os.close(descriptor)
    return Segment(path, facts, link)


def read_segment(segment: Segment) -> Iterator[tuple[Slot, bytes]]:
    """Its slots and their values.

    Raises
    ------
    Damaged: its contents are not as they were written; nothing of it is given.
    OSError: it can't be read.
    """
    unpacked = zlib.decompress(_contents(segment))
    decoder = msgspec.msgpack.Decoder(list[tuple[Slot, bytes]])
    count = segment.facts.last_slot - segment.facts.first_slot + 1
    yield from decoder.decode(b"\xdd" + count.to_bytes(4, "big") + unpacked)


def end_of(chain: Sequence[Segment]) -> dict[Slot, bytes]:
    """Its newest slots, from the last one on that has a stamp: no other log has the same there. Slots without one, of a
    change of leader say, look alike in all logs.

    Raises ``Damaged`` and ``OSError``, see ``read_segment``.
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
    """Read all of it. Raises ``Damaged`` and ``OSError``, see ``read_segment``."""
    _contents(segment)


def _contents(segment: Segment) -> bytes:
    packed = segment.path.read_bytes()[PAGE_BYTES:]
    if hashlib.sha256(packed).hexdigest() != segment.facts.sha256:
        raise Damaged(
            f"{segment.path} is damaged behind its first page: slots {segment.facts.first_slot:,} to "
            f"{segment.facts.last_slot:,} can't be read from this archive."
        )
    return packed


def chains(folder: Path) -> list[list[Segment]]:
    """The chains in an archive's folder, the oldest first; most have one. Reads the pages alone.

    Raises
    ------
    Damaged: a page is damaged, or something is missing or was exchanged; the message says between which slots.
    OSError: it can't be read.
    """
    found: list[list[Segment]] = []
    for path in sorted(path for path in folder.iterdir() if _NAME.fullmatch(path.name)):
        segment = look_at_segment(path)
        previous = found[-1][-1] if found else None
        if not segment.facts.previous:
            found.append([segment])
        elif previous is None:
            found.append([segment])  # older ones were taken away, which is anybody's right
        elif previous.link != segment.facts.previous:
            raise Damaged(
                f"the archive {folder} is broken between slots {previous.facts.last_slot:,} and "
                f"{segment.facts.first_slot:,}: a segment is missing there, or was exchanged. What stands behind can't "
                "be restored to. Put it back if you have it; else take a new backup, and archive to a new folder."
            )
        else:
            found[-1].append(segment)
    return found


def look_over(folder: Path) -> Iterator[bool]:
    """Check a whole archive that somebody is writing to, a segment a step; yields True after each.

    Raises ``Damaged`` and ``OSError``, see ``chains`` and ``read_segment``.
    """
    with suppress(FileNotFoundError):  # taken away meanwhile: whether that leaves a gap, the next look shows
        for chain in chains(folder):
            for segment in chain:
                check_segment(segment)
                yield True


def slots_after(segments: Sequence[Segment], slot: Slot) -> Iterator[tuple[Slot, bytes]]:
    """What stands in a chain above ``slot``. Raises ``Damaged`` and ``OSError``, see ``read_segment``."""
    for segment in segments:
        if segment.facts.last_slot > slot:
            yield from ((number, value) for number, value in read_segment(segment) if number > slot)


def digests_of(segments: Iterable[Segment]) -> dict[Slot, str]:
    """Of the replicas' state behind some of their slots, in hex."""
    return {segment.facts.digest_slot: segment.facts.digest for segment in segments if segment.facts.digest}


def chain_from(folder: Path, cluster_id: str, slot: Slot) -> list[Segment]:
    """The chain that goes on above ``slot`` of a cluster.

    Raises
    ------
    Refused: there is none, or it begins later.
    Damaged, OSError: see ``chains``.
    """
    for chain in chains(folder):
        first, last = chain[0].facts, chain[-1].facts
        if first.cluster_id == cluster_id and first.first_slot <= slot + 1 and last.last_slot >= slot:
            return chain
    raise Refused(
        f"the archive {folder} has nothing of cluster {cluster_id} that goes on behind slot {slot:,}: name another "
        "folder, or a newer backup."
    )
