"""Every bit flip in a small log is detected or has no effect on its contents.

Pages outside the two newest trees are never read, which the tests check. In the pages in use, every bit is flipped,
except that free space inside a page is sampled. After a flip in a root page, the whole store is reopened. Other pages
get the same checks in the same order on a file that LMDB already has open, which makes tens of thousands of flips
cheap. A sample of those also goes through the whole store.
"""

import os
import struct
from pathlib import Path
from typing import Any

import pytest
from crc32c import crc32c

from replog.errors import Damaged, StorageError
from replog.paxos.ballot import Ballot, NodeId, Slot
from replog.paxos.effects import LogWrite
from replog.paxos.messages import AcceptedSlot
from replog.storage.datadir.layout import LOG_FOLDER, open_directory
from replog.storage.lmdb.environment import DATA_FILE
from replog.storage.lmdb.page_check import check_pages
from replog.storage.log.environment import LOG_LAYOUT
from replog.storage.log.read_only import PinnedLog, open_pinned_log
from tests.system.faults.acknowledged import LIMITS
from tests.system.faults.directories import formatted
from tests.unit.storage.page_size import PAGE_BYTES

ROOT_BYTES = 16 + 136
FREE_SPACE_STRIDE = 61
OPENING_STRIDE = 401
SLOTS = 14
CHOSEN_THROUGH = 8
BIG_SLOT = 5
PARTS = 8
EACH_PART = [0, *(pytest.param(part, marks=pytest.mark.long) for part in range(1, PARTS))]


def record(slot: int) -> AcceptedSlot:
    """Return a slot's record. The small records fill two leaves, and ``BIG_SLOT`` is stored in three pieces."""
    value = bytes([slot]) * (4300 if slot == BIG_SLOT else 310)
    return AcceptedSlot(Slot(slot), Ballot(slot, NodeId(2)), crc32c(value), value)


@pytest.fixture
def directory(quick_path: Path) -> Path:
    """Provide a stopped node's directory with chosen slots, unchosen slots and freed pages.

    The last transaction number is such that one bit flip makes the newest root page look like the older one.
    """
    path = formatted(quick_path / "node")
    held = open_directory(path)
    store = held.open_log(LIMITS)
    store.recover()
    for slot in range(1, SLOTS + 1):
        store.write([LogWrite(Ballot(slot, NodeId(2)), (record(slot),), None)])
    store.write([LogWrite(None, (), Slot(CHOSEN_THROUGH))])
    while transaction_of(path) % 4 != 2:
        store.write([LogWrite(None, (), Slot(CHOSEN_THROUGH))])
    store.close()
    held.close()
    return path


def transaction_of(path: Path) -> int:
    data = (path / LOG_FOLDER / DATA_FILE).read_bytes()
    return check_pages(lambda offset, length: data[offset : offset + length], len(data), LOG_LAYOUT).transaction


class Flipped:
    """Corrupts a file and an in-memory copy of it, and records which pages of the copy are read."""

    def __init__(self, path: Path) -> None:
        self.original = path.read_bytes()
        self.data = bytearray(self.original)
        self.pages_read: set[int] = set()
        self._descriptor = os.open(path, os.O_RDWR)

    def read(self, offset: int, length: int) -> bytes:
        self.pages_read.update(range(offset // PAGE_BYTES, -(-(offset + length) // PAGE_BYTES)))
        return bytes(self.data[offset : offset + length])

    def flip(self, place: int, bit: int) -> None:
        """Flip one bit in memory and in the file. A second call undoes the flip."""
        self.data[place] ^= 1 << bit
        os.pwrite(self._descriptor, self.data[place : place + 1], place)

    def overwrite(self, page: int) -> None:
        """Fill one page of the file with 0xFF bytes."""
        os.pwrite(self._descriptor, b"\xff" * PAGE_BYTES, page * PAGE_BYTES)

    def restore(self) -> None:
        """Restore the original bytes, which undoes both the flips and the store's own writes."""
        self.data[:] = self.original
        os.pwrite(self._descriptor, self.original, 0)

    def close(self) -> None:
        os.close(self._descriptor)


def pages_in_use(flipped: Flipped) -> set[int]:
    """Return the pages that the structure check reads, plus the overflow pages of large records."""
    check_pages(flipped.read, len(flipped.original), LOG_LAYOUT)
    used = set(flipped.pages_read)
    for page in flipped.pages_read:
        number, _pad, flags, low, high = struct.unpack_from("<QHHHH", flipped.original, page * PAGE_BYTES)
        if flags == 4:
            used.update(range(number, number + (low | high << 16)))
    return used


def offsets_in(flipped: Flipped, page: int) -> list[int]:
    """Return the file offsets of all used bytes of a page, and of a sample of its free space."""
    start = page * PAGE_BYTES
    _number, _pad, flags, lower, upper = struct.unpack_from("<QHHHH", flipped.original, start)
    free = {8: range(ROOT_BYTES, PAGE_BYTES), 2: range(lower, upper), 1: range(lower, upper)}.get(flags, range(0))
    return [start + place for place in range(PAGE_BYTES) if place not in free or place % FREE_SPACE_STRIDE == 0]


def read_contents(log: PinnedLog) -> tuple[Any, ...]:
    """Return the log's full contents. Raises ``Damaged`` if a scan detects corruption."""
    scan = log.scan()
    if scan.damaged_chosen or scan.damaged_unchosen or scan.distrust():
        raise Damaged("the scan found it")
    return log.identity(), log.membership(), log.promise(), log.position(), list(log.slots(0, SLOTS + 100))


def contents_on_opening(directory: Path) -> tuple[Any, ...]:
    """Return what a starting node reads. Raises ``StorageError`` if the log does not open or is corrupt."""
    held = open_directory(directory)
    try:
        store = held.open_log(LIMITS)
        try:
            recovered = store.recover()
            if recovered.damaged_reason or recovered.damaged_chosen:
                raise Damaged("recovery found it")
            records = store.read(Slot(1), Slot(SLOTS + 100), slots_max=1000, bytes_max=10**9)
            return store.identity, recovered, records
        finally:
            store.close()
    finally:
        held.close()


def test_bits_outside_the_pages_in_use_are_never_read(directory: Path) -> None:
    """Opening and recovery depend only on the pages that the other tests corrupt."""
    before = contents_on_opening(directory)  # opening also writes to the log
    flipped = Flipped(directory / LOG_FOLDER / DATA_FILE)
    used = pages_in_use(flipped)
    for page in range(len(flipped.original) // PAGE_BYTES):
        if page not in used:
            flipped.overwrite(page)
    assert contents_on_opening(directory) == before
    flipped.close()


@pytest.mark.slow
@pytest.mark.parametrize("part", EACH_PART)
def test_every_flipped_bit_is_detected_or_harmless(directory: Path, part: int) -> None:
    """No bit flip in a page in use changes the log's contents without being detected."""
    flipped = Flipped(directory / LOG_FOLDER / DATA_FILE)
    places = [place for page in sorted(pages_in_use(flipped) - {0, 1}) for place in offsets_in(flipped, page)]
    assert len(places) > 5000
    detected = harmless = 0
    with open_pinned_log(directory / LOG_FOLDER) as log:
        before = read_contents(log)
        for place in places[part::PARTS]:
            for bit in range(8):
                flipped.flip(place, bit)
                try:
                    check_pages(flipped.read, len(flipped.data), LOG_LAYOUT)
                    assert read_contents(log) == before, f"bit {bit} of byte {place} changed what the log says"
                    harmless += 1
                except Damaged:
                    detected += 1
                flipped.flip(place, bit)
    flipped.close()
    assert detected > harmless > 0


@pytest.mark.slow
@pytest.mark.parametrize("part", EACH_PART)
def test_sampled_bit_flips_are_detected_on_open_or_harmless(directory: Path, part: int) -> None:
    """After a bit flip, the store refuses to open, reports the corruption, or returns unchanged contents."""
    flipped = Flipped(directory / LOG_FOLDER / DATA_FILE)
    pages = sorted(pages_in_use(flipped))
    bits = [(place, bit) for page in (0, 1) for place in offsets_in(flipped, page) for bit in range(8)]
    others = [(place, bit) for page in pages[2:] for place in offsets_in(flipped, page) for bit in range(8)]
    before = contents_on_opening(directory)
    detected = 0
    for place, bit in (bits + others[::OPENING_STRIDE])[part::PARTS]:
        flipped.flip(place, bit)
        try:
            assert contents_on_opening(directory) == before, f"bit {bit} of byte {place} changed what the log says"
        except StorageError:
            detected += 1
        flipped.restore()
    flipped.close()
    assert detected > 100
