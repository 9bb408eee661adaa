"""Messages to bytes and back: one frame a turn and link, however many messages it carries.

A frame is a header of 13 bytes and a payload, all integers big-endian:

    magic    1   0xA7
    version  1   format version
    kind     1   what the payload is (Kind)
    reserved 2   zero
    length   4   payload bytes
    crc32c   4   of the payload

The length is checked against a limit before memory is taken for it. Payloads are msgpack of tagged, array-like
Structs (``paxos.messages`` between nodes, ``client_messages`` with clients): an old reader ignores new trailing
fields, a new one fills them in.

Never: trust a length before checking it.
"""

from __future__ import annotations

import enum
import struct
from collections.abc import Sequence
from typing import Annotated, TypeVar

import crc32c
import msgspec
from msgspec import Meta

from replog.errors import ReplogError
from replog.paxos.cluster_identity import UNKNOWN, Lineage
from replog.paxos.messages import Message
from replog.paxos.watermark import NO_MEMORY, Watermark

from .client_messages import ChangeMembersRequest, ClientMessage, NodeMessage, Query

FRAME_VERSION = 2
FRAME_BYTES_MAX = 64 * 2**20
"""Hard upper limit of a payload; a link may set a smaller one."""
HELLO_BYTES_MAX = 4096
MESSAGES_MAX = 65_536
"""In one frame to a node; and in a client's so many reads, or members, whatever messages they are in."""
_MAGIC = 0xA7
TLS_HANDSHAKE = 0x16
"""How a TLS connection begins; no frame of ours does."""
_HEADER = struct.Struct(">BBBHII")
_START_LENGTH_CRC = struct.Struct(">5sII")
"""The end of a header."""
HEADER_BYTES = _HEADER.size


class FrameError(ReplogError):
    """Bytes that are no frame, or a frame that is no message. The link that brought them is dropped."""

    exit_code = 4


class Kind(enum.IntEnum):
    """What a frame's payload is."""

    HELLO = 1
    """The first frame of a link, from the one who dialled."""
    WELCOME = 2
    """The answer to a hello."""
    PEER = 3
    """A list of ``paxos.messages.Message``."""
    CLIENT = 4
    """A list of ``client_messages.ClientMessage``."""
    NODE = 5
    """A list of ``client_messages.NodeMessage``."""


VISITOR_NAME = "replog command"
"""Of a client that asks one question and goes: some places are kept for it."""


class Hello(msgspec.Struct, array_like=True, frozen=True):
    """Who dials. ``node`` 0 is a client; a client may leave ``cluster`` empty and takes the one it meets.

    ``terms``: what a node runs the log under (``apply.compatibility``); a client has none. ``version`` is that of the
    members that a node follows (0: it was not said). ``remembered``: what the one that is dialled once had, as far as
    this node has heard (P9). ``sought`` is the node that this one looks for (0: it was not said). ``lineage``: of which
    cluster it is, where the id does not tell.
    """

    cluster: bytes
    node: int
    incarnation: bytes
    name: str = ""
    terms: tuple[tuple[str, str], ...] = ()
    version: int = 0
    remembered: Watermark = NO_MEMORY
    sought: int = 0
    lineage: Lineage = UNKNOWN


class Welcome(msgspec.Struct, array_like=True, frozen=True):
    """Who answers; with a ``refusal`` the link is closed right after.

    ``replaces``: the id of the cluster from whose state this one was restored; empty: of none.
    ``members`` are (node, advertised address) of the whole cluster. ``submission_bytes_max`` is what a client may
    send in one submission (0: it was not said). ``terms`` as in ``Hello``. ``version`` is that of the members. ``name``
    is whom the client is taken for, if that is proved: its sessions are its own alone (``apply.submissions``).
    ``remembered`` as in ``Hello``, of the node that has dialled. ``is_leading``: whether the node leads, as far as it
    knows (true where it was not said). ``lineage`` as in ``Hello``.
    """

    cluster: bytes
    node: int
    incarnation: bytes
    refusal: str = ""
    members: tuple[tuple[int, str], ...] = ()
    submission_bytes_max: int = 0
    terms: tuple[tuple[str, str], ...] = ()
    version: int = 0
    replaces: bytes = b""
    name: str = ""
    remembered: Watermark = NO_MEMORY
    is_leading: bool = True
    lineage: Lineage = UNKNOWN


def hello_of(welcome: Welcome, sought: int = 0) -> Hello:
    """What a node says of itself, whichever end it is at."""
    return Hello(
        welcome.cluster,
        welcome.node,
        welcome.incarnation,
        terms=welcome.terms,
        version=welcome.version,
        remembered=welcome.remembered,
        sought=sought,
        lineage=welcome.lineage,
    )


_STARTS = {bytes((_MAGIC, FRAME_VERSION, kind, 0, 0)): kind for kind in Kind}
"""How a frame of each kind begins."""
_encoder = msgspec.msgpack.Encoder()
_decoders: dict[Kind, msgspec.msgpack.Decoder[object]] = {
    Kind.HELLO: msgspec.msgpack.Decoder(Hello),
    Kind.WELCOME: msgspec.msgpack.Decoder(Welcome),
    Kind.PEER: msgspec.msgpack.Decoder(Annotated[list[Message], Meta(max_length=MESSAGES_MAX)]),
    Kind.CLIENT: msgspec.msgpack.Decoder(Annotated[list[ClientMessage], Meta(max_length=MESSAGES_MAX)]),
    Kind.NODE: msgspec.msgpack.Decoder(list[NodeMessage]),
}

_client_messages = msgspec.msgpack.Decoder(Annotated[list[msgspec.Raw], Meta(max_length=MESSAGES_MAX)])
_client_message: msgspec.msgpack.Decoder[ClientMessage] = msgspec.msgpack.Decoder(ClientMessage)

_T = TypeVar("_T")


def encode_frame(kind: Kind, content: Hello | Welcome | Sequence[Message | ClientMessage | NodeMessage]) -> bytes:
    """One whole frame."""
    payload = _encoder.encode(content)
    return _HEADER.pack(_MAGIC, FRAME_VERSION, kind, 0, len(payload), crc32c.crc32c(payload)) + payload


def decode_payload(kind: Kind, payload: bytes | memoryview, wanted: type[_T]) -> _T:
    """The content of a frame of the expected kind.

    Raises ``FrameError`` if the bytes are no such content.
    """
    try:
        if len(payload) > MESSAGES_MAX and kind is Kind.CLIENT:
            content: object = _decode_one_by_one(payload)
        else:
            content = _decoders[kind].decode(payload)
    except (msgspec.DecodeError, ValueError, RecursionError) as error:
        raise FrameError(f"a {kind.name} frame can't be decoded: {error}") from error
    assert isinstance(content, wanted), (type(content), wanted)
    return content


def _decode_one_by_one(payload: bytes | memoryview) -> list[ClientMessage]:
    """A read of two bytes takes twenty times as much in memory: a client's frame that holds too many is refused before
    all of them are there."""
    messages: list[ClientMessage] = []
    reads = members = 0
    for encoded in _client_messages.decode(payload):
        message = _client_message.decode(encoded)
        if type(message) is Query:
            reads += len(message.requests)
        elif type(message) is ChangeMembersRequest:
            members += len(message.voters) + len(message.learners) + len(message.described)
        if max(reads, members) > MESSAGES_MAX:
            raise FrameError(f"a client's frame holds more than {MESSAGES_MAX:,} reads or members")
        messages.append(message)
    return messages


class FrameSplitter:
    """Cuts a byte stream into payloads; keeps what is not whole yet.

    Parameters
    ----------
    kinds: the kinds this end expects; any other is an error.
    payload_bytes_max: a longer payload is an error before memory is taken for it.
    """

    def __init__(self, kinds: frozenset[Kind], payload_bytes_max: int = FRAME_BYTES_MAX) -> None:
        self._buffer = bytearray()
        self.is_inside_frame = False
        """Whether a part of a frame is waiting for its rest."""
        self.expect(kinds, payload_bytes_max)

    @property
    def held_bytes(self) -> int:
        """How large that part is."""
        return len(self._buffer)

    def forget(self) -> None:
        """Nothing comes any more; what waits for its rest is let go at once."""
        self._buffer = bytearray()
        self.is_inside_frame = False

    def expect(self, kinds: frozenset[Kind], payload_bytes_max: int) -> None:
        """Other kinds come from here on: the greeting is over."""
        self._kinds = kinds
        self._starts = {start: kind for start, kind in _STARTS.items() if kind in kinds}
        self._payload_bytes_max = payload_bytes_max

    def feed(self, chunk: bytes | memoryview) -> list[tuple[Kind, bytes]]:
        """Every whole frame's kind and payload, in order.

        Raises ``FrameError`` at the first byte that can't be part of a frame.
        """
        if not self._buffer:
            frames, taken = self._cut(chunk)  # mostly whole frames: none of them is copied but into its payload
            if taken < len(chunk):
                self._buffer += chunk[taken:]
                self.is_inside_frame = True
            return frames
        self._buffer += chunk
        frames, taken = self._cut(self._buffer)
        del self._buffer[:taken]
        self.is_inside_frame = bool(self._buffer)
        return frames

    def _cut(self, data: bytes | bytearray | memoryview) -> tuple[list[tuple[Kind, bytes]], int]:
        """The whole frames at the front of ``data``, and how many bytes they are."""
        frames: list[tuple[Kind, bytes]] = []
        view = memoryview(data)
        start, size, starts = 0, len(view), self._starts
        while size - start >= HEADER_BYTES:
            begin = start + HEADER_BYTES
            first, length, crc = _START_LENGTH_CRC.unpack_from(view, start)
            kind = starts.get(first)
            if kind is None or length > self._payload_bytes_max:
                raise self._fault(*_HEADER.unpack_from(view, start))
            end = begin + length
            if size < end:
                break
            payload = view[begin:end].tobytes()
            if crc32c.crc32c(payload) != crc:
                raise FrameError("a frame's checksum does not match its payload")
            frames.append((kind, payload))
            start = end
        return frames, start

    def _fault(self, magic: int, version: int, kind: int, reserved: int, length: int, _crc: int) -> FrameError:
        """What is wrong with a header."""
        if magic == TLS_HANDSHAKE:
            return FrameError("these bytes are TLS, and this end speaks none: its [tls] mode is off")
        if magic != _MAGIC or reserved != 0:
            return FrameError("these bytes are no frame: is something else speaking to this port?")
        if version != FRAME_VERSION:
            return FrameError(
                f"frame format {version}; this program speaks {FRAME_VERSION}: use the same release everywhere"
            )
        if kind not in self._kinds:
            return FrameError(f"a frame of kind {kind} is not expected here")
        return FrameError(f"a frame of {length:,} bytes is above the limit of {self._payload_bytes_max:,}")
