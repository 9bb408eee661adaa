"""Crash recovery for the write-ahead journal: find the records that are not yet in LMDB. Nothing is written.

If the journal may hold such records but is missing, unreadable or the wrong file, the node refuses to start: a node
that has forgotten its promises must not vote (P9). After a clean shutdown LMDB has every record, so the journal may be
recreated.

Only one write is in flight at a time, so only the newest record can be torn, and it was never acknowledged. Any other
invalid record is corrupt and may have held a vote, so the node must stop voting (P10). The sequence number in each
sector tells the two apart: a torn record still has sectors of an older record, whereas a corrupt one has none or is
followed by a later record.

A sector that a torn write missed keeps its old content, so zeros are corruption wherever a stamp is known to have been.
That is everywhere in a stamped ring. In an earlier release's journal, it is only where records have been.

An unmarked journal (J21) has zeros in its unused sectors. In such a journal, a zeroed sector counts as old from the
third row of "Torn or corrupt" in docs/internals/log-storage.md on. The exception is a sector that is known to have been
written, because a record's stamp lies at least 256 KiB after it. Zeros in the newest record's header or body can
therefore make it look torn.
"""

import enum
import struct
from collections.abc import Callable
from pathlib import Path
from typing import Final, assert_never

import attrs

from replog.errors import Damaged, StorageError
from replog.storage.log.environment import UNUSABLE_LOG_ADVICE
from replog.storage.log.interface import Identity
from replog.storage.log.records import NO_JOURNAL, JournalMark

from .file import read_journal
from .format import (
    BLOCK_BYTES,
    FIRST_BLOCK,
    HEAD,
    SECTOR_BYTES,
    SECTOR_PAYLOAD_BYTES,
    SECTORS_A_BLOCK,
    STAMP,
    Ring,
    blocks_for,
    head_crc,
    unframe,
)
from .interface import JournalFile

_STAMPED: Final = struct.Struct(f">QI{SECTOR_PAYLOAD_BYTES}x")


@attrs.frozen
class JournalContents:
    """The records that a journal holds after the last checkpoint.

    Attributes:
        bodies: The bodies of the records whose checksums match, in order.
        last: The sequence number of the last complete or checkpointed record; 0 if there is none.
        end: The first block after that record.
        used_through: New records must have a higher sequence number than this (J6).
        damage: The corruption after these records that forces the node to stop voting; empty if there is none.
    """

    bodies: list[bytes]
    last: int
    end: int
    used_through: int
    damage: str


class Anchor(enum.Enum):
    """The result of checking a journal against the log: it matches, is an older copy, or is newer than the log (J15).

    The check looks at which record is stored where the last checkpointed record should be.
    """

    SOUND = enum.auto()
    OLDER = enum.auto()
    LATER = enum.auto()


class _Sector(enum.Enum):
    NEW = enum.auto()
    OLD = enum.auto()
    LATER = enum.auto()
    BAD = enum.auto()
    ZEROS = enum.auto()


def read_records(ring: Ring, data: bytes, mark: JournalMark) -> JournalContents:
    """Read the journal records after the checkpoint ``mark``, up to the first incomplete or corrupt one (J14).

    Args:
        data: The whole journal file, with unreadable blocks filled with 0xFF.
        mark: The journal position stored with the last checkpoint.
    """
    return _JournalScan(ring, data, mark).run()


def check_anchor(ring: Ring, data: bytes, mark: JournalMark) -> Anchor:
    """Check that the journal has the last checkpointed record. A journal that was rolled back lacks it."""
    if not mark.last:
        return Anchor.SOUND
    match _kind(ring, STAMP.unpack_from(data, mark.end * BLOCK_BYTES - SECTOR_BYTES), mark.last):
        case _Sector.OLD | _Sector.ZEROS:
            return Anchor.OLDER
        case _Sector.LATER:
            return Anchor.LATER
        case _:
            return Anchor.SOUND


def highest_stamp(ring: Ring, data: bytes, above: int) -> int:
    """Return the highest record sequence number in any valid sector of the journal, or ``above`` if that is higher."""
    stamps = set(_STAMPED.iter_unpack(data[FIRST_BLOCK * BLOCK_BYTES :]))
    later = [sequence for sequence, crc in stamps if sequence > above and crc == ring.stamp_crc(sequence)]
    return max(later, default=above)


def _kind(ring: Ring, stamp: tuple[int, ...], sequence: int) -> _Sector:
    found, crc = stamp
    if found == crc == 0:
        return _Sector.ZEROS
    if crc != ring.stamp_crc(found):
        return _Sector.BAD
    if found == sequence:
        return _Sector.NEW
    return _Sector.OLD if found < sequence else _Sector.LATER


def _stamped_blocks(ring: Ring, data: bytes) -> int:
    """Return the number of blocks at the start of the file in which every sector is known to have had a stamp.

    Records fill the ring without gaps, and each starts after a complete one. So a record's sector proves that the
    blocks before the earliest possible start of that record were written. A blank stamp proves nothing, because a crash
    may have interrupted the stamping.
    """
    if ring.is_stamped:
        return ring.blocks
    for sector in reversed(range(FIRST_BLOCK * SECTORS_A_BLOCK, ring.blocks * SECTORS_A_BLOCK)):
        sequence, crc = STAMP.unpack_from(data, sector * SECTOR_BYTES)
        if sequence and crc == ring.stamp_crc(sequence):
            return sector // SECTORS_A_BLOCK + 1 - ring.record_blocks_max
    return 0


class _JournalScan:
    """One sequential scan of a journal's records."""

    def __init__(self, ring: Ring, data: bytes, mark: JournalMark) -> None:
        self._ring = ring
        self._data = data
        self._highest = highest_stamp(ring, data, mark.covered)
        self._stamped_blocks = _stamped_blocks(ring, data)
        self._sequence = mark.covered + 1
        self._last = mark.last
        self._end = mark.end

    def run(self) -> JournalContents:
        bodies: list[bytes] = []
        while (body := self._body_at(place := self._ring.place_after(self._end))) is not None:
            bodies.append(body)
            blocks = blocks_for(len(body))
            if _Sector.ZEROS in self._kinds(place, blocks):
                break  # the next record overwrites this one, because J15 needs the stamps of the last record
            self._last = self._sequence
            self._end = place + blocks
            self._sequence += 1
        used_through = max(self._sequence, self._highest)
        damage = self._damage(is_readable=body is not None)
        return JournalContents(bodies, self._last, self._end, used_through, damage)

    def _body_at(self, place: int) -> bytes | None:
        """Return the body of the next record, or None if the record is unwritten, torn or corrupt.

        Zeros in the padding are ignored. The record may have been acknowledged, and replaying it is safe either way.
        """
        length = self._head_at(place)
        if length is None:
            return None
        blocks = blocks_for(length)
        if _Sector.OLD in self._kinds(place, blocks):
            return None
        start = place * BLOCK_BYTES
        body, crc = unframe(self._data[start : start + blocks * BLOCK_BYTES])
        if self._ring.body_crc(self._sequence, body) != crc:
            return None
        return body

    def _damage(self, *, is_readable: bool) -> str:
        """Describe the corruption of the record that ended the scan. Return ``""`` if nothing acknowledged is lost."""
        place = self._ring.place_after(self._end)
        name = f"record {self._sequence} of the journal"
        if self._highest > self._sequence:
            return f"{name} is corrupt, and record {self._highest} follows it"
        if is_readable:
            return ""
        first, *others = self._possible_kinds(place, 1)
        if first is _Sector.OLD or (first is _Sector.ZEROS and _Sector.OLD in others):
            return ""
        length = self._head_at(place)
        if length is None:
            return f"the head of {name} is corrupt"
        if _Sector.OLD in self._possible_kinds(place, blocks_for(length)):
            return ""
        return f"{name} is corrupt"

    def _head_at(self, place: int) -> int | None:
        """Return the body length of the journal record that starts at block ``place``.

        Returns None if the record lacks the expected sequence number, or if its header is invalid.
        """
        offset = place * BLOCK_BYTES
        if _kind(self._ring, STAMP.unpack_from(self._data, offset), self._sequence) is not _Sector.NEW:
            return None
        length, body_crc, crc = HEAD.unpack_from(self._data, offset + STAMP.size)
        if crc != head_crc(self._sequence, length, body_crc) or not self._ring.takes(length):
            return None
        return int(length)

    def _kinds(self, place: int, blocks: int) -> list[_Sector]:
        start = place * BLOCK_BYTES
        stamps = _STAMPED.iter_unpack(self._data[start : start + blocks * BLOCK_BYTES])
        return [_kind(self._ring, stamp, self._sequence) for stamp in stamps]

    def _possible_kinds(self, place: int, blocks: int) -> list[_Sector]:
        """Classify sectors like ``_kinds``, but count zeros as old where a torn write could have left them."""
        return [
            _Sector.OLD if kind is _Sector.ZEROS and sector // SECTORS_A_BLOCK >= self._stamped_blocks else kind
            for sector, kind in enumerate(self._kinds(place, blocks), place * SECTORS_A_BLOCK)
        ]


_LOST_JOURNAL_ADVICE: Final = (
    "The node's latest writes may exist only in this file, so nothing was changed. If the file was moved, put back "
    "the one that the node wrote last, never an older copy. If it is lost and a quorum of the other nodes is running, "
    "run `replog rejoin` on this directory, which keeps the node's state. Otherwise treat the disk as lost:"
)


@attrs.frozen
class OpenedJournal:
    """The result of opening a journal.

    Attributes:
        ring: The journal's geometry; None if there is no usable journal.
        found: The records after the last checkpoint.
    """

    ring: Ring | None
    found: JournalContents


def open_journal(file: JournalFile, owner: Identity, mark: JournalMark) -> OpenedJournal:
    """Fsync the journal file, and read the records that are not yet in the log.

    Args:
        owner: The identity that the journal must have.
        mark: The journal position stored with the last checkpoint.

    Raises:
        Damaged: The journal may hold such records but is missing, truncated or rolled back, or its header is corrupt.
        StorageError: The journal cannot be fsynced or read, or belongs to another data directory.
    """
    if mark.id == NO_JOURNAL:
        return OpenedJournal(None, _nothing(mark))
    file.settle()
    return _read_and_validate(file.path, lambda: file.read(owner), mark)


def inspect_journal(file: Path, owner: Identity | None, mark: JournalMark) -> OpenedJournal:
    """Read the journal records that are not yet in LMDB, without fsync, for a read-only tool.

    Pass None as ``owner`` if the directory's identity is corrupt; the journal's owner is then not checked.
    """
    return _read_and_validate(file, lambda: read_journal(file, owner), mark)


def _read_and_validate(file: Path, read: Callable[[], tuple[Ring, bytes]], mark: JournalMark) -> OpenedJournal:
    try:
        ring, data = read()
        _check_matches_log(ring, data, mark)
    except StorageError as error:
        if not mark.is_open:
            return OpenedJournal(None, _nothing(mark))
        kind = type(error)
        raise kind(f"{file}: {error}. {_LOST_JOURNAL_ADVICE} {UNUSABLE_LOG_ADVICE}") from error
    if mark.is_open:
        return OpenedJournal(ring, read_records(ring, data, mark))
    return OpenedJournal(ring, _closed(ring, data, mark))


def _check_matches_log(ring: Ring, data: bytes, mark: JournalMark) -> None:
    if ring.id != mark.id:
        raise Damaged("the journal's id does not match the journal id stored in the log")
    match check_anchor(ring, data, mark):
        case Anchor.OLDER:
            raise Damaged(f"the journal is an older copy: it lacks record {mark.last}, which the log already has")
        case Anchor.LATER:
            raise Damaged(
                f"the log is an older copy than the journal, so writes may be missing: it ends at journal record "
                f"{mark.last}, which the journal has since overwritten"
            )
        case Anchor.SOUND:
            pass
        case unexpected:
            assert_never(unexpected)


def _nothing(mark: JournalMark) -> JournalContents:
    return JournalContents([], mark.last, mark.end, mark.covered, "")


def _closed(ring: Ring, data: bytes, mark: JournalMark) -> JournalContents:
    """Check that a cleanly closed journal has no record that the LMDB log lacks.

    Such a record means that the log was rolled back, which the result reports as corruption.
    """
    highest = highest_stamp(ring, data, mark.covered)
    if highest == mark.covered:
        return _nothing(mark)
    damage = f"the journal has record {highest} and the log ends with record {mark.covered}: the log was rolled back"
    return JournalContents([], mark.last, mark.end, highest, damage)
