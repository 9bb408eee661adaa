"""The on-disk format of the write-ahead journal: a header block followed by a ring buffer of records.

A record holds one group of log writes. It fills whole blocks, so that a torn write cannot corrupt a neighbouring
record. Every sector starts with a stamp: the record's sequence number and a checksum. After a power failure,
``recovery`` uses the stamps to classify each sector as current, older, later or corrupt. A record's position follows
from the end of the previous record. Sequence numbers ascend and are never reused.

An unused sector has the *blank stamp*, with the number 0, so a sector of zeros is corrupt and not the rest of a torn
write. Earlier releases left unused sectors as zeros. They read a blank stamp as that of an older record.

``docs/internals/log-storage.md`` has a diagram. This module does no I/O.
"""

import struct
from functools import cache
from typing import Final

import attrs
import msgspec
from crc32c import crc32c

from replog.errors import Damaged, StorageError
from replog.paxos.ballot import Ballot, NodeId, Slot
from replog.paxos.effects import LogWrite
from replog.paxos.membership import Membership
from replog.paxos.messages import AcceptedSlot
from replog.storage.log.interface import Identity

BLOCK_BYTES: Final = 4096
SECTOR_BYTES: Final = 512
"""The unit that a disk writes atomically. A longer write may be torn between two sectors."""
SECTORS_A_BLOCK: Final = BLOCK_BYTES // SECTOR_BYTES
JOURNAL_BYTES: Final = 8 * 2**20
"""The size of the journal's ring buffer, excluding the header block."""
JOURNAL_RECORD_BYTES_MAX: Final = 256 * 1024
FIRST_BLOCK: Final = 1

_MAGIC: Final = b"replogJ\n"
_VERSION: Final = 1
_HEADER = struct.Struct(">8sIQ16s16sI16s")
_CRC = struct.Struct(">I")
STAMP: Final = struct.Struct(">QI")
STAMPED_MARK_OFFSET: Final = _HEADER.size + _CRC.size
"""Where the header block has a blank stamp if every sector of the ring is stamped. Earlier releases ignore it."""
SEQUENCE: Final = struct.Struct(">Q")
HEAD: Final = struct.Struct(">III")
"""A record's header: body length, body checksum, and a checksum of those two and the sequence number."""
SECTOR_PAYLOAD_BYTES: Final = SECTOR_BYTES - STAMP.size
BLOCK_PAYLOAD_BYTES: Final = SECTORS_A_BLOCK * SECTOR_PAYLOAD_BYTES
_NUMBERED = struct.Struct(">QI")
_NUMBERED_HEAD = struct.Struct(">QII")
_ZEROS: Final = bytes(BLOCK_PAYLOAD_BYTES)


@attrs.frozen
class Ring:
    """The geometry of one journal's ring buffer, and the checksums that are seeded with the journal's id.

    Attributes:
        id: 16 random bytes, generated with the file. They seed the checksums, so sectors of another journal are
            invalid.
        size_bytes: The size of the ring, excluding the header block.
        is_stamped: Whether every sector has been given a stamp. Otherwise a sector of zeros may be unused.
        blocks: The number of blocks in the file, including the header block.
        record_blocks_max: The size limit of a journal record in blocks, at most an eighth of the ring buffer. Larger
            batches of writes go directly to LMDB.
    """

    id: bytes
    size_bytes: int
    is_stamped: bool = False
    blocks: int = attrs.field(init=False)
    record_blocks_max: int = attrs.field(init=False)
    _id_crc: int = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        record_bytes_max = min(JOURNAL_RECORD_BYTES_MAX, self.size_bytes // 8)
        object.__setattr__(self, "blocks", FIRST_BLOCK + self.size_bytes // BLOCK_BYTES)
        object.__setattr__(self, "record_blocks_max", record_bytes_max // BLOCK_BYTES)
        object.__setattr__(self, "_id_crc", crc32c(self.id))

    def takes(self, body_bytes: int) -> bool:
        """Return whether a body of this size fits into one journal record."""
        return blocks_for(body_bytes) <= self.record_blocks_max

    def place_after(self, end: int) -> int:
        """Return the first block of the next record, given that the previous record ends at block ``end`` (J4)."""
        return FIRST_BLOCK if self.blocks - end < self.record_blocks_max else end

    def frame(self, sequence: int, body: bytes) -> bytes:
        """Encode a journal record as whole blocks (J2).

        Every sector, including the padding, starts with the sequence number and a checksum, so that recovery can detect
        a torn write.
        """
        body_crc = self.body_crc(sequence, body)
        payload = b"".join((HEAD.pack(len(body), body_crc, head_crc(sequence, len(body), body_crc)), body))
        padded = payload + _ZEROS[: -len(payload) % BLOCK_PAYLOAD_BYTES]
        stamp = STAMP.pack(sequence, self.stamp_crc(sequence))
        return stamp.join(_sectors(len(padded)).unpack(padded))

    @property
    def blank_stamp(self) -> bytes:
        """The stamp of a sector that no record has used."""
        return STAMP.pack(0, self.stamp_crc(0))

    def with_blank_stamps(self, sectors: bytes) -> bytes:
        """Return whole ``sectors`` with a blank stamp in each one that has none."""
        stamp = self.blank_stamp
        zeros = bytes(STAMP.size)
        stamped = bytearray(sectors)
        for offset in range(0, len(sectors), SECTOR_BYTES):
            if sectors.startswith(zeros, offset):
                stamped[offset : offset + STAMP.size] = stamp
        return bytes(stamped)

    def stamp_crc(self, sequence: int) -> int:
        """Return the checksum that follows the sequence number at the start of each sector of record ``sequence``."""
        return int(crc32c(SEQUENCE.pack(sequence), self._id_crc))

    def body_crc(self, sequence: int, body: bytes | memoryview) -> int:
        """Return the checksum of a record's body, which also covers the journal id, sequence number and length."""
        return int(crc32c(body, crc32c(_NUMBERED.pack(sequence, len(body)), self._id_crc)))


@cache
def _sectors(payload_bytes: int) -> struct.Struct:
    """Return a ``Struct`` that splits a journal record's bytes into one piece per disk sector.

    The first piece is empty, so that joining the pieces with the sector header puts a header before every sector.
    """
    return struct.Struct("0s" + f"{SECTOR_PAYLOAD_BYTES}s" * (payload_bytes // SECTOR_PAYLOAD_BYTES))


def unframe(record: bytes) -> tuple[bytes, int]:
    """Strip the sector headers from a complete journal record. Return its body and the stored checksum of the body."""
    offsets = range(0, len(record), SECTOR_BYTES)
    payload = b"".join([record[offset + STAMP.size : offset + SECTOR_BYTES] for offset in offsets])
    length, body_crc, _crc = HEAD.unpack_from(payload)
    return payload[HEAD.size : HEAD.size + length], body_crc


def without_payloads(sectors: bytes) -> bytes:
    """Return whole ``sectors`` with their stamps unchanged, and zeros in place of everything else (J22)."""
    zeros = _ZEROS[:SECTOR_PAYLOAD_BYTES]
    offsets = range(0, len(sectors), SECTOR_BYTES)
    return b"".join([sectors[offset : offset + STAMP.size] + zeros for offset in offsets])


def head_crc(sequence: int, body_bytes: int, body_crc: int) -> int:
    """Return the checksum of a record's header, which distinguishes a corrupt length from a corrupt body."""
    return int(crc32c(_NUMBERED_HEAD.pack(sequence, body_bytes, body_crc)))


def blocks_for(body_bytes: int) -> int:
    """Return the number of blocks that a record with a body of this size occupies."""
    return -(-(HEAD.size + body_bytes) // BLOCK_PAYLOAD_BYTES)


# --- record bodies ---


class _StoredSlot(msgspec.Struct, array_like=True, frozen=True):
    """An ``AcceptedSlot`` as stored in the journal. It was validated on arrival, so decoding does not validate it."""

    slot: int
    ballot: tuple[int, int]
    crc: int
    value: bytes

    def accepted(self) -> AcceptedSlot:
        round_, node = self.ballot
        return AcceptedSlot(Slot(self.slot), Ballot(round_, NodeId(node)), self.crc, self.value)


class _StoredWrite(msgspec.Struct, array_like=True, frozen=True):
    """A ``LogWrite`` as stored in the journal."""

    promise: tuple[int, int] | None
    slots: list[_StoredSlot]
    chosen_through: int | None
    membership: Membership | None = None

    def write(self) -> LogWrite:
        promise = None if self.promise is None else Ballot(self.promise[0], NodeId(self.promise[1]))
        chosen_through = None if self.chosen_through is None else Slot(self.chosen_through)
        return LogWrite(promise, tuple(slot.accepted() for slot in self.slots), chosen_through, self.membership)


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(list[_StoredWrite]).decode


def encode_body(writes: list[LogWrite]) -> bytes:
    """Encode a batch of log writes, in order, as the body of one journal record.

    Replaying the record means passing those writes to ``LogStore.write`` (J3).
    """
    return _encode(writes)


def decode_body(body: bytes) -> list[LogWrite]:
    """Decode a record body whose checksum is valid. Raises ``Damaged`` if another release's format was used."""
    try:
        return [stored.write() for stored in _decode(body)]
    except (msgspec.DecodeError, ValueError) as error:
        raise Damaged(
            f"a record of the journal can't be decoded although its checksum is valid: {error}. Nothing was changed; "
            "use the release that wrote it."
        ) from error


# --- the header block ---


def encode_header(ring: Ring, owner: Identity) -> bytes:
    """Encode the journal's header block, which holds the ring's size and id and the owner's identity."""
    fields = _HEADER.pack(_MAGIC, _VERSION, ring.size_bytes, ring.id, *_names_of(owner))
    stamped_mark = ring.blank_stamp if ring.is_stamped else b""
    return (fields + _CRC.pack(crc32c(fields)) + stamped_mark).ljust(BLOCK_BYTES, b"\0")


def decode_header(block: bytes, owner: Identity | None) -> Ring:
    """Decode the journal's header block. Unless ``owner`` is None, the journal must belong to that identity.

    Raises:
        Damaged: The block is not a journal header, or fails its checksum.
        StorageError: The journal has another version, or belongs to another data directory.
    """
    if len(block) < BLOCK_BYTES or not block.startswith(_MAGIC):
        raise Damaged("the journal file's first block is not a journal header")
    fields = block[: _HEADER.size]
    if _CRC.unpack_from(block, _HEADER.size)[0] != crc32c(fields):
        raise Damaged("the journal's first block (its header) fails its checksum")
    _magic, version, size_bytes, id_, cluster, node, incarnation = _HEADER.unpack(fields)
    if version != _VERSION:
        raise StorageError(f"the journal has version {version}, but this program reads version {_VERSION} only")
    if owner is not None and (cluster, node, incarnation) != _names_of(owner):
        raise StorageError("the journal belongs to another directory: its cluster, node or data directory id differs")
    ring = Ring(id_, size_bytes)
    return attrs.evolve(ring, is_stamped=block.startswith(ring.blank_stamp, STAMPED_MARK_OFFSET))


def _names_of(owner: Identity) -> tuple[bytes, int, bytes]:
    return owner.cluster.ljust(16, b"\0"), owner.node, owner.incarnation.ljust(16, b"\0")
