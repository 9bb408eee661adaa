"""The file format of a recording: a ``Beginning``, then one frame for each driver iteration (``Turn``).

A recording holds all of the driver's inputs (events, times and the results of its calls) and one text line for each
call that it made. So the run can be replayed without disks, peers or clients, and compared line by line.

The file starts with ``MAGIC``. Each frame has the content's length (4 bytes, big-endian), its crc32c (4 bytes) and the
content: a zlib-compressed, msgpack-encoded ``Beginning`` or ``Turn``. A crash may truncate the file anywhere, so data
after the last complete frame is ignored.

A recording belongs to the release that wrote it, because another release's driver makes other calls. Only the framing
and the position of the release in ``Beginning`` are fixed, so that any release can name the writer.
"""

import struct
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any, BinaryIO

import crc32c
import msgspec

from replog.errors import ConfigError
from replog.node.interface.events import PlainEvent
from replog.paxos.ballot import NodeId
from replog.paxos.recovered_state import RecoveredState
from replog.wire.version_negotiation import RELEASE

RECORD_VERSION = 4
RECORD_BEGINNING = b"replog record "
MAGIC = b"%s%d\n" % (RECORD_BEGINNING, RECORD_VERSION)
RECORD_FRAME_BYTES_MAX = 512 * 2**20
_FRAME = struct.Struct(">II")


class JobDone(msgspec.Struct, array_like=True, frozen=True, tag=True):
    """The recorded form of ``events.StateJobDone``: the job's result as plain values, or its error's class name."""

    result: Any
    error: str = ""


type RecordedEvent = PlainEvent | JobDone


class Call(msgspec.Struct, array_like=True, frozen=True, tag=True):
    """A call that the driver made, with its msgpack-encoded result or the class name of the error that it raised."""

    line: str
    answer: msgspec.Raw
    error: str = ""


class Seen(msgspec.Struct, array_like=True, frozen=True, tag=True):
    """A recording entry: the new, msgpack-encoded value of something that the driver polls, such as a byte counter."""

    name: str
    value: msgspec.Raw


class Put(msgspec.Struct, array_like=True, frozen=True, tag=True):
    """A recording entry for an event that was queued during a driver iteration.

    The event is a side effect of the driver's I/O call in the next entry.
    """

    event: RecordedEvent


type Entry = Call | Seen | Put


class Beginning(msgspec.Struct, array_like=True, frozen=True, tag=True):
    """The constructor arguments of the driver and its core, and the calls that they made during construction."""

    release: str
    is_with_contents: bool
    node: NodeId
    seeds: dict[NodeId, str]
    paxos: dict[str, Any]
    options: dict[str, Any]
    recovered: RecoveredState
    seed: int
    now_s: float
    time_ms: int
    entries: list[Entry]


class Turn(msgspec.Struct, array_like=True, frozen=True, tag=True):
    """The recorded inputs and calls of one turn, that is, one iteration of the driver's event loop.

    Attributes:
        number: The turn's number, starting at 1.
        first_event: The sequence number of the first of ``events``, which were queued since the previous turn.
        readings: The driver's clock readings, in order.
        entries: The calls, reads and events during the turn, in order.
        summary: A summary of the driver's state after the turn.
        error: The class name of the exception that the turn raised, if any.
    """

    number: int
    first_event: int
    events: list[RecordedEvent]
    now_s: float
    time_ms: int
    readings: list[float]
    entries: list[Entry]
    summary: str
    error: str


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
        ConfigError: The file is unreadable, is not a recording, or was written by another release.
    """
    try:
        with path.open("rb") as file:
            first_line = file.readline(2 * len(MAGIC))
            if not first_line.startswith(RECORD_BEGINNING):
                raise ConfigError(f"{path} is not a recording; `replog serve --record FILE` writes one.")
            for number, content in enumerate(_contents(file)):
                if number == 0:
                    _check_release(path, content, is_same_format=first_line == MAGIC)
                yield _decoder.decode(content)
    except OSError as error:
        raise ConfigError(f"{path} can't be read: {error.strerror}.") from error
    except (msgspec.DecodeError, UnicodeDecodeError, zlib.error) as error:
        raise ConfigError(f"the recording {path} can't be decoded; other code than this wrote it: {error}.") from error


def _contents(file: BinaryIO) -> Iterator[bytes]:
    while len(header := file.read(_FRAME.size)) == _FRAME.size:
        length, crc = _FRAME.unpack(header)
        if length > RECORD_FRAME_BYTES_MAX:
            return
        packed = file.read(length)
        if len(packed) < length or crc32c.crc32c(packed) != crc:
            return
        yield zlib.decompress(packed)


def _check_release(path: Path, first_frame: bytes, *, is_same_format: bool) -> None:
    """Refuse a recording of another release. The files that hold a recording's newest turns name no release."""
    match msgspec.msgpack.decode(first_frame):
        case [Beginning.__name__, str(release), *_] if release != RELEASE or not is_same_format:
            raise ConfigError(
                f"{path} was recorded by replog {release or 'of an unknown release'}, and this is {RELEASE}. Replay it "
                "with the code that recorded it."
            )
