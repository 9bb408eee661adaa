"""What a starting node makes of its journal: the records that the log lacks, or why it can't start, or must abstain.

Nothing is written here. A journal that may hold what the log does not and can't be relied on is refused as a whole: a
node that forgot what it promised must not vote (P9). After a clean stop nothing is in it, and it may be made anew.

Never: start without a journal that a process may have written to.

Judges what a journal holds beyond the log: whole records, a torn end, or damage. A function of bytes alone.

One write is under way at a time, so of all records only the newest can be torn, and it was never acknowledged. What is
neither whole nor such an end is damage, and what it held may have been a vote (P10). The stamps say which it is: a torn
record has sectors that are still an older one's; a damaged one has none, or a later record stands behind it.

Never: take damage for an end.
"""

from __future__ import annotations

import enum
import struct
from collections.abc import Callable
from pathlib import Path
from typing import Final

import attrs

from replog.errors import Damaged, StorageError
from replog.storage.log.environment import NEVER_FRESH
from replog.storage.log.interface import Identity
from replog.storage.log.records import NO_JOURNAL, JournalMark

from .file import read_journal
from .format import (
    BLOCK_BYTES,
    FIRST_BLOCK,
    HEAD,
    SECTOR_BYTES,
    SECTOR_PAYLOAD_BYTES,
    STAMP,
    Ring,
    blocks_for,
    head_crc,
    unframe,
)
from .interface import JournalFile

_STAMPED: Final = struct.Struct(f">QI{SECTOR_PAYLOAD_BYTES}x")


@attrs.frozen
class Found:
    """What stands in a journal behind the records that the log covers.

    Parameters
    ----------
    bodies: of the whole records, in order.
    last: number of the last record that is whole, or that the log covers; 0: there was none.
    end: the block behind it.
    used_through: no record after these has a number up to here (J6).
    damage: why what follows can't be read, and the node must abstain; empty: nothing followed.
    """

    bodies: list[bytes]
    last: int
    end: int
    used_through: int
    damage: str


class Anchor(enum.Enum):
    """What stands where the last record that the log covers ends (J15)."""

    SOUND = enum.auto()
    OLDER = enum.auto()
    LATER = enum.auto()


class _Sector(enum.Enum):
    NEW = enum.auto()
    OLD = enum.auto()
    LATER = enum.auto()
    BAD = enum.auto()


def read_records(ring: Ring, data: bytes, mark: JournalMark) -> Found:
    """Everything behind ``mark``, by the rules of J14.

    Parameters
    ----------
    data: the whole file; what the disk could not read is filled with ones.
    mark: what the log covers.
    """
    return _Reading(ring, data, mark).run()


def check_anchor(ring: Ring, data: bytes, mark: JournalMark) -> Anchor:
    """Whether this is the journal that the log was written beside: one that was set back lacks the last record."""
    if not mark.last:
        return Anchor.SOUND
    match _kind(ring, STAMP.unpack_from(data, mark.end * BLOCK_BYTES - SECTOR_BYTES), mark.last):
        case _Sector.OLD:
            return Anchor.OLDER
        case _Sector.LATER:
            return Anchor.LATER
        case _:
            return Anchor.SOUND


def highest_stamp(ring: Ring, data: bytes, above: int) -> int:
    """The highest number above ``above`` that a sector is stamped with, or ``above``."""
    stamps = set(_STAMPED.iter_unpack(data[FIRST_BLOCK * BLOCK_BYTES :]))
    later = [sequence for sequence, crc in stamps if sequence > above and crc == ring.stamp_crc(sequence)]
    return max(later, default=above)


def _kind(ring: Ring, stamp: tuple[int, ...], sequence: int) -> _Sector:
    found, crc = stamp
    if found == crc == 0:
        return _Sector.OLD  # never written
    if crc != ring.stamp_crc(found):
        return _Sector.BAD
    if found == sequence:
        return _Sector.NEW
    return _Sector.OLD if found < sequence else _Sector.LATER


class _Reading:
    """One pass over one journal."""

    def __init__(self, ring: Ring, data: bytes, mark: JournalMark) -> None:
        self._ring = ring
        self._data = data
        self._highest = highest_stamp(ring, data, mark.covered)
        self._sequence = mark.covered + 1
        self._last, self._end = mark.last, mark.end

    def run(self) -> Found:
        bodies: list[bytes] = []
        while (body := self._whole_record()) is not None:
            bodies.append(body)
        used_through = max(self._sequence, self._highest)
        return Found(bodies, self._last, self._end, used_through, self._damage())

    def _whole_record(self) -> bytes | None:
        """The body of the record that is expected next, if all of it is there; then the one after it is expected."""
        place = self._ring.place_after(self._end)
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
        self._last, self._end = self._sequence, place + blocks
        self._sequence += 1
        return body

    def _damage(self) -> str:
        """Why the record that is expected next is damaged, or empty: it was never written, or not to its end."""
        place, name = self._ring.place_after(self._end), f"record {self._sequence} of the journal"
        if self._highest > self._sequence:
            return f"{name} is damaged, and record {self._highest} stands behind it"
        (kind, *_others) = self._kinds(place, 1)
        if kind is _Sector.OLD:
            return ""
        length = self._head_at(place)
        if length is None:
            return f"the head of {name} is damaged"
        if _Sector.OLD in self._kinds(place, blocks_for(length)):
            return ""
        return f"{name} is damaged"

    def _head_at(self, place: int) -> int | None:
        """The length that a record which begins here says it has; None: none of the expected number does, or not so."""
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


_ONLY_THERE: Final = (
    "What the node wrote last may be nowhere else, so nothing was changed. If the file was moved, put back the one "
    "that the node wrote last, and never an older copy. If it is lost while a quorum of the others runs, "
    "`replog rejoin` on this directory brings the node back with its state; else the disk is lost:"
)


@attrs.frozen
class Opened:
    """A journal as it was found.

    Parameters
    ----------
    ring: None: there is none that can be gone on with.
    found: what it holds beyond the log.
    """

    ring: Ring | None
    found: Found


def open_journal(file: JournalFile, owner: Identity, mark: JournalMark) -> Opened:
    """Make the journal in ``file`` durable as it stands, and read what the log lacks.

    Parameters
    ----------
    owner: whose it must be.
    mark: what the log says of it.

    Raises
    ------
    Damaged: it may hold what the log lacks, and is missing, short, damaged in its first block, or was set back.
    StorageError: it can't be made durable, or read, or is another directory's.
    """
    if mark.id == NO_JOURNAL:
        return Opened(None, _nothing(mark))
    file.settle()
    return _judge(file.path, lambda: file.read(owner), mark)


def judge_journal(file: Path, owner: Identity | None, mark: JournalMark) -> Opened:
    """The same, of a file that is read as it stands; ``owner`` is None where that is damaged in the log."""
    return _judge(file, lambda: read_journal(file, owner), mark)


def _judge(file: Path, read: Callable[[], tuple[Ring, bytes]], mark: JournalMark) -> Opened:
    try:
        ring, data = read()
        _check_is_the_one(ring, data, mark)
    except StorageError as error:
        if not mark.is_open:
            return Opened(None, _nothing(mark))
        kind = type(error)
        raise kind(f"{file}: {error}. {_ONLY_THERE} {NEVER_FRESH}") from error
    if mark.is_open:
        return Opened(ring, read_records(ring, data, mark))
    return Opened(ring, _closed(ring, data, mark))


def _check_is_the_one(ring: Ring, data: bytes, mark: JournalMark) -> None:
    if ring.id != mark.id:
        raise Damaged("it is another one than the log was written beside")
    match check_anchor(ring, data, mark):
        case Anchor.OLDER:
            raise Damaged(f"it lacks record {mark.last}, which the log has: it is an older copy")
        case Anchor.LATER:
            raise Damaged(f"where record {mark.last} ends, which is the log's last, stands a later one")
        case Anchor.SOUND:
            pass


def _nothing(mark: JournalMark) -> Found:
    return Found([], mark.last, mark.end, mark.covered, "")


def _closed(ring: Ring, data: bytes, mark: JournalMark) -> Found:
    """After a clean stop the log has every record; one that it does not know of was written after this log was."""
    highest = highest_stamp(ring, data, mark.covered)
    if highest == mark.covered:
        return _nothing(mark)
    damage = f"the journal has record {highest} and the log ends with record {mark.covered}: the log was set back"
    return Found([], mark.last, mark.end, highest, damage)
