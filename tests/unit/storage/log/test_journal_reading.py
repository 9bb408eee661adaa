"""Reading a journal after a power cut, a bit flip or replacement by another file loses no acknowledged record.

The node depends on three rules: a complete record is found, a torn record was never acknowledged, and anything else is
corruption. The tests try every byte position.
"""

import itertools
import random
from collections.abc import Iterable, Iterator
from functools import cache

import pytest

from replog.errors import Damaged, StorageError
from replog.paxos.ballot import Ballot, NodeId, Slot
from replog.paxos.effects import LogWrite
from replog.paxos.membership import Membership
from replog.paxos.messages import AcceptedSlot
from replog.storage.log.interface import Identity
from replog.storage.log.journal.format import (
    BLOCK_BYTES,
    BLOCK_PAYLOAD_BYTES,
    FIRST_BLOCK,
    HEAD,
    JOURNAL_RECORD_BYTES_MAX,
    SECTOR_BYTES,
    SECTOR_PAYLOAD_BYTES,
    SECTORS_A_BLOCK,
    STAMP,
    Ring,
    blocks_for,
    decode_body,
    decode_header,
    encode_body,
    encode_header,
)
from replog.storage.log.journal.recovery import Anchor, JournalContents, check_anchor, read_records
from replog.storage.log.records import JournalMark

RING = Ring(b"journal of tests", 64 * 1024)
MEMBERS = Membership(1, (NodeId(1), NodeId(2), NodeId(3)))
OWNER = Identity(b"cluster of tests", NodeId(1), b"incarnation 0001", MEMBERS)
SMALL_RING = Ring(b"journal of tests", 32 * 1024)
ONE_BLOCK, TWO_BLOCKS = 300, 5000
SETS_STRIDE = 23
"""The tests try every nth of the 65,536 subsets of two blocks' sectors. A stride of 1 tries all, and takes minutes."""


def body(sequence: int, size: int) -> bytes:
    return random.Random(sequence).randbytes(size)


class Written:
    """A journal in memory, written as ``Journal`` writes it."""

    def __init__(self, ring: Ring = RING, *, sequence: int = 0) -> None:
        self.ring = ring
        self.data = bytearray(ring.blocks * BLOCK_BYTES)
        self.data[:BLOCK_BYTES] = encode_header(ring, OWNER)
        self.mark = JournalMark(ring.id, sequence, FIRST_BLOCK, 0, is_open=True)
        self.sequence, self.end, self.last = sequence, FIRST_BLOCK, 0
        self.bodies: list[bytes] = []

    def next_frame(self, size: int) -> tuple[int, bytes]:
        """Return the offset and the encoded blocks of the next record."""
        return self.ring.place_after(self.end) * BLOCK_BYTES, self.ring.frame(
            self.sequence + 1, body(self.sequence + 1, size)
        )

    def append(self, size: int) -> None:
        place, data = self.next_frame(size)
        self.data[place : place + len(data)] = data
        self.sequence += 1
        self.last, self.end = self.sequence, (place + len(data)) // BLOCK_BYTES
        self.bodies.append(body(self.sequence, size))

    def cover(self, *, is_open: bool = True) -> None:
        """Simulate a checkpoint that covers all records written so far."""
        self.mark = JournalMark(self.ring.id, self.sequence, self.end, self.last, is_open)
        self.bodies.clear()

    def open_again(self) -> None:
        """Simulate a restart, which skips one record number (J6)."""
        self.cover()
        self.sequence += 1
        self.mark = JournalMark(self.ring.id, self.sequence, self.end, self.last, is_open=True)

    def found(self) -> JournalContents:
        return read_records(self.ring, bytes(self.data), self.mark)


def wrapped_journal(sizes: list[int], count: int, ring: Ring = RING) -> Written:
    """Return a journal with ``count`` checkpointed records, so that its ring holds stale sectors of various ages."""
    written = Written(ring)
    for number in range(count):
        written.append(sizes[number % len(sizes)])
        written.cover()
    written.open_again()
    return written


GROUNDS = {
    "never written": Written,
    "gone round": lambda: wrapped_journal([ONE_BLOCK, TWO_BLOCKS, 6000], 61),
    "gone round by one block": lambda: wrapped_journal([ONE_BLOCK], 50),
}


# --- complete records ---


@pytest.mark.parametrize("size", [0, 1, 487, 488, 489, 3987, 3988, 3989, 7000])
def test_records_are_read_back_unchanged_and_in_order(size: int) -> None:
    """The reader returns bodies of any length unchanged and in order, and finds where the next record begins."""
    written = Written()
    for _count in range(3):
        written.append(size)
    found = written.found()
    assert found == JournalContents(written.bodies, 3, written.end, 4, "")


def test_records_are_read_across_a_ring_wraparound() -> None:
    """The reader derives each record's position from the end of the previous record, also across a wraparound (J4)."""
    written = Written()
    places = set()
    for number in range(1, 200):
        written.append(ONE_BLOCK if number % 3 else TWO_BLOCKS)
        places.add(written.end)
        assert written.found().bodies == written.bodies
        if len(written.bodies) == 4:
            written.cover()
    assert len(places) > 10


@pytest.mark.slow
def test_the_record_size_limit_is_exact() -> None:
    """A ring of production size accepts a record of 256 KiB, and rejects a body that is one byte larger."""
    ring = Ring(RING.id, 8 * 2**20)
    size = JOURNAL_RECORD_BYTES_MAX // BLOCK_BYTES * BLOCK_PAYLOAD_BYTES - HEAD.size
    assert ring.takes(size)
    assert not ring.takes(size + 1)
    written = Written(ring)
    for _count in range(33):  # the last record wraps around to the first block
        written.cover()
        written.append(size)
    assert written.end == FIRST_BLOCK + JOURNAL_RECORD_BYTES_MAX // BLOCK_BYTES
    assert written.found().bodies == written.bodies


def test_every_sector_is_stamped_with_its_record_number() -> None:
    """Every sector carries the record's number, including the padding sectors (J2)."""
    for size in (0, ONE_BLOCK, TWO_BLOCKS):
        data = RING.frame(77, body(77, size))
        assert len(data) == blocks_for(size) * BLOCK_BYTES
        stamps = {data[place : place + STAMP.size] for place in range(0, len(data), SECTOR_BYTES)}
        assert stamps == {STAMP.pack(77, RING.stamp_crc(77))}


def test_a_group_of_writes_round_trips() -> None:
    """Encoding preserves the promise, acceptances, position and membership, even with extreme values (J3)."""
    record = AcceptedSlot(Slot(2**63 - 1), Ballot(2**62, NodeId(2**32 - 1)), 2**32 - 1, b"")
    writes = [
        LogWrite(Ballot(3, NodeId(1)), (), None),
        LogWrite(None, (record, record), Slot(7), Membership(4, (NodeId(1),), (NodeId(2),))),
    ]
    assert decode_body(encode_body(writes)) == writes
    with pytest.raises(Damaged, match="use the release that wrote it"):
        decode_body(b"\xc1")


# --- torn records ---


@cache
def _torn_case(ground: str, size: int) -> tuple[Written, int, bytes, bytes]:
    """Return a journal with one pending record, the next record's offset and blocks, and the bytes they replace."""
    written = GROUNDS[ground]()
    written.append(TWO_BLOCKS)
    place, new = written.next_frame(size)
    return written, place, new, bytes(written.data[place : place + len(new)])


def _with_sectors(written: Written, place: int, sectors: list[bytes]) -> JournalContents:
    data = bytearray(written.data)
    data[place : place + SECTOR_BYTES * len(sectors)] = b"".join(sectors)
    return read_records(written.ring, bytes(data), written.mark)


def _cut(data: bytes) -> list[bytes]:
    return [data[start : start + SECTOR_BYTES] for start in range(0, len(data), SECTOR_BYTES)]


@pytest.mark.slow
@pytest.mark.parametrize("ground", GROUNDS)
@pytest.mark.parametrize(("size", "stride"), [(ONE_BLOCK, 1), (3900, 1), (TWO_BLOCKS, SETS_STRIDE)])
def test_a_torn_last_record_is_treated_as_the_end_of_the_journal(ground: str, size: int, stride: int) -> None:
    """The reader treats a torn last record as the end of the journal, and never as corruption.

    It returns all earlier records, and returns the last record only if all of its sectors were written. Padding of
    zeros is the exception, because it may be the corruption of an acknowledged record.
    """
    written, place, new, old = _torn_case(ground, size)
    new_sectors, old_sectors = _cut(new), _cut(old)
    count = 2 ** len(new_sectors)
    for chosen in (*range(0, count - 1, stride), count - 1):
        sectors = [
            after if chosen >> number & 1 else before
            for number, (after, before) in enumerate(zip(new_sectors, old_sectors, strict=True))
        ]
        found = _with_sectors(written, place, sectors)
        is_whole = chosen == count - 1
        missing = [number for number in range(len(sectors)) if not chosen >> number & 1]
        is_read = all(n * SECTOR_PAYLOAD_BYTES >= HEAD.size + size and not any(sectors[n]) for n in missing)
        assert found.damage == "", f"{chosen:b}"
        assert found.bodies == [*written.bodies, body(written.sequence + 1, size)][: len(written.bodies) + is_read]
        assert found.used_through == written.sequence + 1 + is_whole


@pytest.mark.slow
@pytest.mark.parametrize("ground", GROUNDS)
def test_garbage_in_a_torn_record_never_loses_an_earlier_record(ground: str) -> None:
    """No mixture of old, new and garbage sectors in the last record loses an earlier record.

    A garbage sector may make the node abstain.
    """
    written, place, new, old = _torn_case(ground, ONE_BLOCK)
    garbage = [random.Random(number).randbytes(SECTOR_BYTES) for number in range(SECTORS_A_BLOCK)]
    choices = list(zip(_cut(old), _cut(new), garbage, strict=True))
    for sectors in itertools.product(*choices):
        found = _with_sectors(written, place, list(sectors))
        assert found.bodies[:1] == written.bodies
        assert len(found.bodies) == 1 or found.bodies[1] == body(written.sequence + 1, ONE_BLOCK)


@pytest.mark.slow
def test_a_second_torn_record_is_also_treated_as_the_end_of_the_journal() -> None:
    """Record numbers are never reused, so the sectors of a first torn record count as old for the second one (J6)."""
    for first, second in itertools.product(range(1, 255, 7), repeat=2):
        written = Written()
        written.append(ONE_BLOCK)
        for chosen in (first, second):
            place, new = written.next_frame(3900)
            for number, sector in enumerate(_cut(new)):
                if chosen >> number & 1:
                    at = place + number * SECTOR_BYTES
                    written.data[at : at + SECTOR_BYTES] = sector
            found = written.found()
            assert found.damage == ""
            assert found.bodies == written.bodies
            written.cover()
            written.sequence = found.used_through
            written.mark = JournalMark(RING.id, found.used_through, found.end, found.last, is_open=True)


# --- corrupt records ---


def significant_offsets(places: range, stride: int) -> list[int]:
    """Return the offsets of all bytes that can hold a stamp or a record header, and a sample of the others."""
    return [place for place in places if place % SECTOR_BYTES < STAMP.size + HEAD.size or place % stride == 0]


def flips(data: bytearray, places: Iterable[int]) -> Iterator[tuple[int, int]]:
    """Flip each bit at the offsets ``places`` in turn, yield its offset and bit number, and flip it back."""
    for place in places:
        for bit in range(8):
            data[place] ^= 1 << bit
            yield place, bit
            data[place] ^= 1 << bit


@pytest.mark.slow
def test_a_bit_flip_in_a_pending_record_is_detected_or_harmless() -> None:
    """A bit flip never makes the reader mistake an acknowledged record for the end of the journal."""
    written = wrapped_journal([ONE_BLOCK], 31, SMALL_RING)
    places: list[int] = []
    for size in (ONE_BLOCK, 700, 200):
        written.append(size)
        places += significant_offsets(range((written.end - 1) * BLOCK_BYTES, written.end * BLOCK_BYTES), 19)
    before = written.found()
    damaged = 0
    for place, bit in flips(written.data, places):
        found = written.found()
        if found.damage:
            damaged += 1
            assert found.bodies == before.bodies[: len(found.bodies)]
        else:
            assert found == before, f"bit {bit} of byte {place} made the journal say something else"
    assert damaged > 100


def test_a_corrupt_length_in_the_last_record_is_not_treated_as_a_torn_write() -> None:
    """The header checksum detects a corrupt length (J14).

    Otherwise the record would extend over old sectors and look torn, which would silently lose an acknowledged write.
    """
    written = Written()
    written.append(ONE_BLOCK)
    place = FIRST_BLOCK * BLOCK_BYTES + STAMP.size
    length, *checksums = HEAD.unpack_from(written.data, place)
    assert RING.takes(length ^ BLOCK_BYTES)
    HEAD.pack_into(written.data, place, length ^ BLOCK_BYTES, *checksums)
    assert written.found().damage == "the head of record 1 of the journal is corrupt"


@pytest.mark.slow
def test_other_bit_flips_are_harmless_except_where_the_next_record_begins() -> None:
    """Corruption in checkpointed records is harmless, except in the sector where the next record would begin."""
    written = wrapped_journal([ONE_BLOCK], 31, SMALL_RING)
    written.append(ONE_BLOCK)
    pending = range((written.end - 1) * BLOCK_BYTES, written.end * BLOCK_BYTES)
    following_place = written.ring.place_after(written.end) * BLOCK_BYTES
    following = range(following_place, following_place + SECTOR_BYTES)
    before = written.found()
    for place, bit in flips(written.data, significant_offsets(range(BLOCK_BYTES, len(written.data)), 61)):
        if place in pending:
            continue
        found = written.found()
        assert found == before or (place in following and found.damage and found.bodies == before.bodies), (place, bit)


@pytest.mark.parametrize("lost", [1, 2])
def test_a_lost_record_followed_by_a_later_one_is_corruption(lost: int) -> None:
    """A later record proves that the lost one was acknowledged, whether it is stale, zeroed or partly written."""
    written = wrapped_journal([ONE_BLOCK], 20)
    before = bytes(written.data)
    ends = []
    for _count in range(3):
        written.append(ONE_BLOCK)
        ends.append(written.end)
    start, end = (ends[lost - 1] - 1) * BLOCK_BYTES, ends[lost - 1] * BLOCK_BYTES
    whole = bytes(written.data[start:end])
    for left in (before[start:end], bytes(BLOCK_BYTES), whole[:SECTOR_BYTES] + before[start + SECTOR_BYTES : end]):
        written.data[start:end] = left
        found = written.found()
        assert "follows it" in found.damage
        assert found.bodies == written.bodies[: lost - 1]
        assert found.used_through > written.sequence - 1


def test_an_unreadable_first_sector_is_corruption() -> None:
    """A first sector of 0xFF bytes is corruption. The file reader substitutes those bytes for unreadable data."""
    written = wrapped_journal([ONE_BLOCK], 9)
    written.append(ONE_BLOCK)
    start = (written.end - 1) * BLOCK_BYTES
    written.data[start : start + SECTOR_BYTES] = b"\xff" * SECTOR_BYTES
    assert "head" in written.found().damage


# --- stale and foreign files ---


def test_a_rolled_back_journal_is_detected() -> None:
    """Where the log's last covered record ends, an older copy of the journal has an older or empty sector (J15)."""
    written = Written()
    copies = []
    for _count in range(40):
        copies.append(bytes(written.data))
        written.append(ONE_BLOCK)
        written.cover()
        assert check_anchor(RING, bytes(written.data), written.mark) is Anchor.SOUND
        for copy in copies:
            assert check_anchor(RING, copy, written.mark) is Anchor.OLDER


def test_a_rolled_back_log_is_detected_after_the_ring_wraps() -> None:
    """Once the ring has wrapped, a later record occupies the place of the rolled-back log's last covered record."""
    written = wrapped_journal([ONE_BLOCK], 3)
    mark = written.mark
    for _count in range(20):
        written.append(ONE_BLOCK)
    assert check_anchor(RING, bytes(written.data), mark) is Anchor.LATER


def test_a_sector_from_another_journal_is_corruption() -> None:
    """A sector's stamp depends on the journal id, so a sector from another journal counts as corrupt."""
    other = Ring(b"another journal!", RING.size_bytes)
    written = Written()
    place, _data = written.next_frame(ONE_BLOCK)
    written.data[place : place + BLOCK_BYTES] = other.frame(1, body(1, ONE_BLOCK))
    assert "head" in written.found().damage


def test_a_foreign_or_corrupt_journal_header_is_refused() -> None:
    """The header is refused if it names another cluster, node or incarnation, or if any of its bits is flipped."""
    block = encode_header(RING, OWNER)
    assert decode_header(block, OWNER) == RING
    for other in (
        Identity(b"another cluster!", OWNER.node, OWNER.incarnation, MEMBERS),
        Identity(OWNER.cluster, NodeId(2), OWNER.incarnation, MEMBERS),
        Identity(OWNER.cluster, OWNER.node, b"incarnation 0002", MEMBERS),
    ):
        with pytest.raises(StorageError, match="belongs to another directory"):
            decode_header(block, other)
    flipped = bytearray(block)
    length = len(block.rstrip(b"\0"))
    for place, _bit in flips(flipped, range(length)):
        with pytest.raises(Damaged):
            decode_header(bytes(flipped), OWNER)
        assert place < length
