"""The encoding of every record in the log's LMDB file, each with a CRC-32C.

LMDB has no checksums, so it would return a flipped bit as data. Each checksum here covers the record's kind, key and
contents. A corrupt or misplaced record can thus be told from an absent one (P10).

Records that every transaction writes have fixed big-endian layouts; the rest use msgpack.
``docs/internals/log-storage.md`` has diagrams.

A value is split so that two pieces fill a page. An unsplit value would need adjacent pages, and LMDB would search its
whole free list for them in every transaction.
"""

import struct
from typing import Final

import attrs
import msgspec
from crc32c import crc32c

from replog.errors import Damaged, StorageError
from replog.paxos.ballot import BALLOT_ZERO, BEFORE_LOG, Ballot, NodeId, Slot
from replog.paxos.membership import Membership
from replog.paxos.messages import AcceptedSlot
from replog.paxos.values import encode_value

from .interface import Identity

FORMAT_VERSION: Final = 5
"""The format version of everything in ``log/``. Unknown versions are refused."""
PREVIOUS_FORMAT: Final = 4
"""The format version without a journal. A node reads it, and upgrades it at startup."""
FIRST_RELEASE_FORMAT: Final = 3
"""The first release's format: as format 4, with an older encoding of commands. ``datadir.migration`` upgrades it."""

IDENTITY_KEY: Final = b"identity"
MEMBERSHIP_KEY: Final = b"membership"
POSITION_KEY: Final = b"position"
PROMISE_KEY: Final = b"promise"
SLOTS_NAME: Final = b"slots"

_SLOT_KIND: Final = b"\x01"
_SLOT = struct.Struct(">Q")
_CHUNK_KEY = struct.Struct(">QH")
_BALLOT = struct.Struct(">QI")
_POSITION = struct.Struct(">QQQQIQ")
_JOURNAL_MARK = struct.Struct(">16sQIQ?")
_PROMISE = struct.Struct(">QI")
_CRC = struct.Struct(">I")

SLOT_HEADER_BYTES: Final = _BALLOT.size + _CRC.size
SLOT_KEY_BYTES: Final = _CHUNK_KEY.size
CHUNK_BYTES: Final = 2020
"""The size of the chunks that a slot's record is split into. Two chunks fill an LMDB page.

Larger entries would need contiguous overflow pages, which LMDB is slow to find.
"""
_FIRST_CHUNK_BYTES: Final = CHUNK_BYTES - SLOT_HEADER_BYTES


# --- slots -----------------------------------------------------------------------------------------------


def slot_key(slot: int) -> bytes:
    """Return the key of a slot's first chunk. Keys are big-endian, so that LMDB sorts them by slot."""
    return _CHUNK_KEY.pack(slot, 0)


def slot_of_key(key: bytes | memoryview) -> Slot:
    """Return the slot number in a chunk's key."""
    return Slot(_SLOT.unpack_from(key)[0])


def slot_checksum(record: AcceptedSlot) -> int:
    """Return the checksum of an accepted slot, over its value, slot number, record kind and ballot in that order.

    It continues from the value's existing CRC, so the value is not read again.
    """
    place = _SLOT.pack(record.slot) + _SLOT_KIND + _BALLOT.pack(*record.ballot)
    return int(crc32c(place, record.crc))


def seal_slots(records: list[AcceptedSlot]) -> tuple[list[int], list[tuple[bytes, bytes]]]:
    """Encode slots for LMDB. Return their checksums and the (key, bytes) of all their chunks.

    This is on the hot path, so the header is encoded only once per ballot.
    """
    checksums: list[int] = []
    pairs: list[tuple[bytes, bytes]] = []
    pack_slot = _SLOT.pack
    pack_key = _CHUNK_KEY.pack
    pack_crc = _CRC.pack
    ballot: Ballot | None = None
    header = suffix = b""
    for record in records:
        if record.ballot is not ballot:
            ballot = record.ballot
            header = _BALLOT.pack(*ballot)
            suffix = _SLOT_KIND + header
        slot = record.slot
        value = record.value
        checksum = crc32c(pack_slot(slot) + suffix, record.crc)
        checksums.append(checksum)
        pairs.append((pack_key(slot, 0), b"".join((header, pack_crc(checksum), value[:_FIRST_CHUNK_BYTES]))))
        if len(value) > _FIRST_CHUNK_BYTES:
            starts = range(_FIRST_CHUNK_BYTES, len(value), CHUNK_BYTES)
            pairs += [
                (pack_key(slot, piece), value[start : start + CHUNK_BYTES]) for piece, start in enumerate(starts, 1)
            ]
    return checksums, pairs


def check_slot(slot: Slot, data: bytes | memoryview) -> tuple[Ballot, int]:
    """Verify a slot's record without copying its value, and return its ballot and the CRC of its value.

    Raises:
        Damaged: The record fails its checksum or belongs to another slot.
    """
    if len(data) < SLOT_HEADER_BYTES:
        raise Damaged(f"slot {slot}: its record has {len(data)} bytes, too few for a record header; {REPAIR}")
    header = bytes(data[: _BALLOT.size])
    crc: int = crc32c(data[SLOT_HEADER_BYTES:])
    stored_crc = _CRC.unpack_from(data, _BALLOT.size)[0]
    if stored_crc != crc32c(_SLOT.pack(slot) + _SLOT_KIND + header, crc):
        raise Damaged(f"slot {slot}: its record fails its checksum; {REPAIR}")
    round_, node = _BALLOT.unpack(header)
    return Ballot(round_, NodeId(node)), crc


def decode_slot(slot: Slot, data: bytes | memoryview) -> AcceptedSlot:
    """Verify and decode a slot's record. Raises ``Damaged``."""
    ballot, crc = check_slot(slot, data)
    return AcceptedSlot(slot, ballot, crc, bytes(data[SLOT_HEADER_BYTES:]))


REPAIR: Final = "a running node repairs a committed slot from its peers; for any other slot it stops voting"


# --- singleton records ---


NO_JOURNAL: Final = bytes(16)


class JournalMark(msgspec.Struct, frozen=True, gc=False):
    """How much of the journal is checkpointed into LMDB (J7). Stored in the same transaction as the data.

    Attributes:
        id: The journal's id, or ``NO_JOURNAL``.
        covered: The highest sequence number that is checkpointed or was skipped.
        end: The first block after the last checkpointed record.
        last: The sequence number of that record; 0 if there is none.
        is_open: Whether a process may have appended more records since.
    """

    id: bytes = NO_JOURNAL
    covered: int = 0
    end: int = 1
    last: int = 0
    is_open: bool = False


class Position(msgspec.Struct, frozen=True, gc=False):
    """The log's position record, which every LMDB transaction writes.

    Attributes:
        transaction: The number of the transaction that wrote the record, to tell an old tree from the newest.
        chosen_through: All slots up to this one are known to be chosen.
        compacted_through: All slots up to this one are compacted.
        last_slot: The highest slot that ever had a record.
        unchosen_count: The number of records above ``chosen_through``.
        unchosen_sum: The sum of their checksums. It reveals a record that vanished or reverted to an older version.
        journal: How much of the journal is checkpointed.
    """

    transaction: int = 0
    chosen_through: Slot = BEFORE_LOG
    compacted_through: Slot = BEFORE_LOG
    last_slot: Slot = BEFORE_LOG
    unchosen_count: int = 0
    unchosen_sum: int = 0
    journal: JournalMark = JournalMark()


@attrs.frozen
class Promised:
    """The stored promise: the promised ballot, and the reason why the node has stopped voting (empty if it votes)."""

    ballot: Ballot = BALLOT_ZERO
    distrust: str = ""


def seal(key: bytes, content: bytes) -> bytes:
    """Return ``content`` prefixed with a checksum of ``key`` and ``content``."""
    return _CRC.pack(crc32c(content, crc32c(key))) + content


def unseal(key: bytes, data: bytes | memoryview | None) -> bytes:
    """Verify the checksum that ``seal`` added, and return the content.

    Raises:
        Damaged: The record is too short, fails its checksum, or is missing (formatting writes all such records).
    """
    name = key.decode()
    if data is None:
        raise Damaged(f"the log's {name} record is missing")
    content = bytes(data[_CRC.size :])
    is_too_short = len(data) < _CRC.size
    if is_too_short or _CRC.unpack_from(data)[0] != crc32c(content, crc32c(key)):
        raise Damaged(f"the {name} record fails its checksum")
    return content


def encode_position(position: Position) -> bytes:
    """Encode the record of how far the log is written, chosen and compacted, with its checksum."""
    content = _POSITION.pack(
        position.transaction,
        position.chosen_through,
        position.compacted_through,
        position.last_slot,
        position.unchosen_count,
        position.unchosen_sum,
    )
    mark = position.journal
    marked = _JOURNAL_MARK.pack(mark.id, mark.covered, mark.end, mark.last, mark.is_open)
    return seal(POSITION_KEY, content + marked)


def decode_position(data: bytes | memoryview | None) -> Position:
    """Decode the record of how far the log is written, chosen and compacted. Raises ``Damaged``.

    Older formats lack the journal's checkpoint position.
    """
    content = unseal(POSITION_KEY, data)
    size = _POSITION.size + _JOURNAL_MARK.size
    if len(content) == _POSITION.size:
        return Position(*_POSITION.unpack(content))
    if len(content) != size:
        raise Damaged(f"the log's position record is corrupt: it has {len(content)} bytes instead of {size}")
    mark = JournalMark(*_JOURNAL_MARK.unpack_from(content, _POSITION.size))
    return msgspec.structs.replace(Position(*_POSITION.unpack_from(content)), journal=mark)


def encode_promise(promised: Promised) -> bytes:
    """Encode the promise record, with its checksum."""
    content = _PROMISE.pack(promised.ballot.round, promised.ballot.node) + promised.distrust.encode()
    return seal(PROMISE_KEY, content)


def decode_promise(data: bytes | memoryview | None) -> Promised:
    """Verify and decode the promise record. Raises ``Damaged``."""
    content = unseal(PROMISE_KEY, data)
    if len(content) < _PROMISE.size:
        raise Damaged(f"the promise record is truncated: {len(content)} bytes are too few to hold a ballot")
    round_, node = _PROMISE.unpack_from(content)
    return Promised(Ballot(round_, NodeId(node)), content[_PROMISE.size :].decode())


def encode_membership(membership: Membership) -> bytes:
    """Encode the membership record, with its checksum."""
    return seal(MEMBERSHIP_KEY, encode_value(membership))


def decode_membership(data: bytes | memoryview | None) -> Membership:
    """Verify and decode the membership record. Raises ``Damaged``."""
    return _decode(MEMBERSHIP_KEY, data, Membership)


class _StoredIdentity(msgspec.Struct, array_like=True, frozen=True):
    """An ``Identity`` as stored, preceded by the format version."""

    format_version: int
    cluster: bytes
    node: NodeId
    incarnation: bytes
    membership: Membership
    founding_version: int = 0


def encode_identity(identity: Identity) -> bytes:
    """Encode an identity with its checksum, for both the log's record and the ``identity`` file."""
    membership = msgspec.Raw(encode_value(identity.membership))
    stored = (FORMAT_VERSION, identity.cluster, identity.node, identity.incarnation, membership)
    return seal(
        IDENTITY_KEY,
        msgspec.msgpack.encode((*stored, identity.founding_version) if identity.founding_version else stored),
    )


def decode_identity(data: bytes | memoryview | None) -> Identity:
    """Verify and decode an identity. Raises ``Damaged``, or ``StorageError`` for an unsupported format version."""
    stored = _decode(IDENTITY_KEY, data, _StoredIdentity)
    if stored.format_version not in (FIRST_RELEASE_FORMAT, PREVIOUS_FORMAT, FORMAT_VERSION):
        raise StorageError(
            f"the data directory has format version {stored.format_version} and this program reads versions "
            f"{FIRST_RELEASE_FORMAT} to {FORMAT_VERSION} only; nothing was changed, so use the release that wrote it"
        )
    return Identity(stored.cluster, stored.node, stored.incarnation, stored.membership, stored.founding_version)


def has_older_format(identity: bytes | memoryview | None) -> bool:
    """Return whether an identity record is intact and has an older format version that this release still reads."""
    return format_of(identity) in (FIRST_RELEASE_FORMAT, PREVIOUS_FORMAT)


def format_of(identity: bytes | memoryview | None) -> int | None:
    """Return the format version in an identity record; None if the record is corrupt."""
    try:
        return _decode(IDENTITY_KEY, identity, _StoredIdentity).format_version
    except Damaged:
        return None


def _decode[T](key: bytes, data: bytes | memoryview | None, type_: type[T]) -> T:
    content = unseal(key, data)
    try:
        return msgspec.msgpack.decode(content, type=type_)
    except (msgspec.DecodeError, ValueError) as error:
        raise Damaged(f"the {key.decode()} record can't be decoded: {error}") from error
