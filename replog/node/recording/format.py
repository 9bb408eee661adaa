"""The file format of a recording: a ``Beginning``, then one frame for each driver iteration (``Turn``).

A recording holds all of the driver's inputs (events, times and the results of its calls) and one text line for each
call that it made. So the run can be replayed without disks, peers or clients, and compared line by line.

The file starts with ``MAGIC``. Each frame has the content's length (4 bytes, big-endian), its crc32c (4 bytes) and the
content: a zlib-compressed, msgpack-encoded ``Beginning`` or ``Turn``. A crash may truncate the file anywhere, so data
after the last complete frame is ignored. The class names are tags in this format and must not change.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import crc32c
import msgspec

from replog.apply.executor import Outcome
from replog.apply.metadata import Restored
from replog.apply.verified_results import CodeState, Refutation
from replog.apply.versions import LocalVersions, Versions
from replog.errors import ConfigError
from replog.node.interface.events import (
    ChangeMembers,
    ClientClosed,
    ClientMessages,
    ClientOpened,
    ClientsLookedAt,
    Compacted,
    FloorInstalled,
    HandOver,
    IdentityAnswered,
    IdentityUnanswered,
    LinkDrained,
    LogFull,
    PeerArriving,
    PeerClosed,
    PeerMessages,
    PeerOpened,
    PeerProfileChanged,
    PrepareToStop,
    RefusedByPeer,
    Remembered,
    SlotDamaged,
    SlotsRead,
    StopAccepting,
    StopApplying,
    Written,
)
from replog.paxos.ballot import BEFORE_LOG, NodeId, Slot
from replog.paxos.membership import Membership
from replog.paxos.recovered_state import Recovered

RECORD_VERSION = 3
RECORD_BEGINNING = b"replog record "
MAGIC = b"%s%d\n" % (RECORD_BEGINNING, RECORD_VERSION)
RECORD_FRAME_BYTES_MAX = 512 * 2**20
_FRAME = struct.Struct(">II")


class JobDone(msgspec.Struct, array_like=True, frozen=True, tag=True):
    """The recorded form of ``events.StateJobDone``: the job's result as plain values, or its error's class name."""

    result: Any
    error: str = ""


RecordedEvent = (
    PeerOpened
    | PeerProfileChanged
    | Remembered
    | RefusedByPeer
    | IdentityAnswered
    | IdentityUnanswered
    | PeerClosed
    | PeerArriving
    | PeerMessages
    | ClientOpened
    | ClientClosed
    | ClientMessages
    | ClientsLookedAt
    | LinkDrained
    | Written
    | Compacted
    | FloorInstalled
    | SlotsRead
    | SlotDamaged
    | LogFull
    | JobDone
    | HandOver
    | ChangeMembers
    | PrepareToStop
    | StopAccepting
    | StopApplying
)


class Call(msgspec.Struct, array_like=True, frozen=True, tag=True):
    """A call that the driver made, with its msgpack-encoded result or the class name of the error that it raised."""

    line: str
    answer: msgspec.Raw
    error: str = ""


class Seen(msgspec.Struct, array_like=True, frozen=True, tag=True):
    """A recording entry: the new value of something that the driver polls, such as a byte counter."""

    name: str
    value: int


class Put(msgspec.Struct, array_like=True, frozen=True, tag=True):
    """A recording entry for an event that was queued during a driver iteration.

    The event is a side effect of the driver's I/O call in the next entry.
    """

    event: RecordedEvent


Entry = Call | Seen | Put


class Beginning(msgspec.Struct, array_like=True, frozen=True, tag=True):
    """The constructor arguments of the driver and its core, and the calls that they made during construction."""

    release: str
    is_with_contents: bool
    node: NodeId
    seeds: dict[NodeId, str]
    paxos: dict[str, Any]
    options: dict[str, Any]
    recovered: Recovered
    seed: int
    now_s: float
    time_ms: int
    entries: list[Entry]


class Turn(msgspec.Struct, array_like=True, frozen=True, tag=True):
    """The recorded inputs and calls of one turn, that is, one iteration of the driver's event loop.

    Attributes:
        number: The turn's number, starting at 1.
        first_event: The sequence number of the first of ``events``, which were queued since the previous turn.
        over_at: The index of the first clock reading at or past the turn's deadline; 0 if there was none.
        entries: The calls, reads and events during the turn, in order.
        stands: A summary of the driver's state after the turn.
        error: The class name of the exception that the turn raised, if any.
    """

    number: int
    first_event: int
    events: list[RecordedEvent]
    now_s: float
    time_ms: int
    over_at: int
    entries: list[Entry]
    stands: str
    error: str


class Applied(msgspec.Struct, array_like=True, frozen=True):
    """The recorded result of applying a slot, and the applier's position afterwards.

    Attributes:
        outcomes: The outcomes for clients connected to this node; None if the slot is not finished.
        genesis: The id of the log's first batch if this slot changed it, and otherwise empty.
        versions, local_versions, code_state: The applier's new values if this slot changed them, and otherwise None.
    """

    outcomes: list[Outcome] | None
    log_time_ms: int
    checkpoint_slot: Slot
    checkpoint_digest: bytes
    genesis: bytes = b""
    versions: Versions | None = None
    local_versions: LocalVersions | None = None
    verified_through: Slot = BEFORE_LOG
    code_state: CodeState | None = None
    refutation: Refutation | None = None
    next_timer_ms: int | None = None


class AppliedSoFar(msgspec.Struct, array_like=True, frozen=True):
    """The state of an ``Applier`` when it was created, recorded so that a replay starts from the same position."""

    applied_through: Slot
    log_time_ms: int
    checkpoint_slot: Slot
    checkpoint_digest: bytes
    membership: Membership | None = None
    is_bare: bool = False
    genesis: bytes = b""
    restored: Restored | None = None
    versions: Versions = Versions()
    local_versions: LocalVersions = LocalVersions()
    refutation: Refutation | None = None
    code: str = ""
    code_state: CodeState | None = None
    next_timer_ms: int | None = None


class LinkFacts(msgspec.Struct, array_like=True, frozen=True):
    """The constant properties of a client connection."""

    write_buffer_bytes_max: int
    peer_address: str


_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[Beginning | Turn] = msgspec.msgpack.Decoder(Beginning | Turn)


def encode_frame(content: Beginning | Turn) -> bytes:
    """Encode one frame, with its length and checksum."""
    packed = zlib.compress(_encoder.encode(content), 1)
    return _FRAME.pack(len(packed), crc32c.crc32c(packed)) + packed


def read_frames(path: Path) -> Iterator[Beginning | Turn]:
    """Yield the complete frames of a recording, in order.

    Raises:
        ConfigError: The file is unreadable, is not a recording, or has another format version.
    """
    try:
        with path.open("rb") as file:
            if file.read(len(MAGIC)) != MAGIC:
                raise ConfigError(f"{path} is not a recording in this release's format (version {RECORD_VERSION}).")
            while len(header := file.read(_FRAME.size)) == _FRAME.size:
                length, crc = _FRAME.unpack(header)
                if length > RECORD_FRAME_BYTES_MAX:
                    return
                packed = file.read(length)
                if len(packed) < length or crc32c.crc32c(packed) != crc:
                    return
                yield _decoder.decode(zlib.decompress(packed))
    except OSError as error:
        raise ConfigError(f"{path} can't be read: {error.strerror}.") from error
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise ConfigError(f"the recording {path} can't be decoded; another release wrote it: {error}.") from error
